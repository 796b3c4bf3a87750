"""What panics cost a cluster under load: other requests, elections, memory and lines of the log.

A `fault` policy panics on request, in each of its phases in turn. The panics and the load go to the
leader of three nodes, and use the same route.
"""
import http.client
import itertools
import time

from harness.backends import start_origin
from harness.load import Wrk
from harness.nodes import find_leader, start_cluster, upstream
from harness.processes import check
from harness.report import show
from harness.sizes import add_size, size

PHASES = ["request", "helper", "response", "body"]
# The memory that the allocator may keep after all rounds.
GROWTH_MB_MAX = 5


def add_options(parser):
    add_size(parser, "--panics", 1000, 4, "panics in each round")
    add_size(parser, "--rounds", 5, 1, "rounds")


def provoke(node, phase):
    client = node.client()
    try:
        status = client.status("/", {"x-drill": phase})
    except (http.client.HTTPException, ConnectionError):
        status = None
    client.close()
    check(status == (None if phase == "body" else 500), f"a panic in the phase {phase} gave status {status}")


def idle_memory_mb(node):
    # The allocator returns memory with a delay.
    time.sleep(size(3, 0))
    return node.memory_mb("RssAnon")


def panics(options):
    origin, nodes = start_origin(), start_cluster()
    leader = find_leader(nodes)
    policies = {phase: {"type": "fault", "match": {"headers": {"x-drill": {"exact": phase}}},
                        "panic": {"phase": phase}} for phase in PHASES}
    leader.apply(upstreams={"origin": upstream(origin.port)}, policies=policies,
                 routes={"all": {"upstream": "origin", "policies": PHASES}})

    def term():
        return max(node.call("GET", "/v1/cluster")["term"] for node in nodes)

    first_term, load = term(), Wrk(leader, connections=32)
    # Fills the pools and buffers.
    load.run(5).checked()
    before = idle_memory_mb(leader)
    show("memory after load without panics", f"{before:.1f} MB")
    for number in range(1, options.rounds + 1):
        with load.in_background():
            for phase in itertools.islice(itertools.cycle(PHASES), options.panics):
                provoke(leader, phase)
        after = idle_memory_mb(leader)
        show(f"round {number}, {options.panics:,} panics",
             f"{load.result.failed} of {load.result.requests:,} other requests failed, {after:.1f} MB")
        load.result.checked()
    counted, elections = leader.metric("panics_total"), term() - first_term
    show("counted panics", f"{counted:,.0f}")
    show("lines in the log", leader.log.read_text().count("has panicked"))
    show("elections", elections)
    check(counted == options.panics * options.rounds, "not each panic was counted once")
    # On a busy machine, a smoke run can have an election for other reasons.
    if size(True, False):
        check(not elections, "there was an election")
        check(after - before < GROWTH_MB_MAX, "the memory has not returned")


PARTS = [panics]
