"""Plans, rollbacks, changes that must be confirmed, and `gwctl doctor`, on three nodes."""
import itertools
import json
import time

from harness.nodes import WAIT, find_leader, many_routes, route, start_cluster, upstream
from harness.processes import run, temporary_file, until
from harness.report import show, show_times
from harness.sizes import size

ROUTES, CHANGES = size(5_000, 5), size(1_000, 3)
DOCTOR_FOUND_PROBLEMS = 8
UPSTREAMS = {"origin": upstream(1)}


def prepare(_options):
    return (start_cluster(),)


def change_often(node, count):
    admin = node.admin()
    for n in range(count):
        spec = route("/small", respond={"status": 200, "body": str(n)})
        admin.call("PUT", "/v1/routes/small?message=a+small+change", spec)


def small(_options, nodes):
    def measure(node):
        return node.memory_mb("RssAnon"), int(run("du", "-sB1", node.data, statuses=(0, 1)).stdout.split()[0]) / 1e6

    change_often(nodes[0], size(20, 1))
    before = [measure(node) for node in nodes]
    change_often(nodes[0], CHANGES)
    time.sleep(size(2, 0))
    for number, (node, old) in enumerate(zip(nodes, before), 1):
        show(f"{CHANGES:,} small changes: more memory and disk on node {number}",
             ", ".join(f"{now - then:.1f} MB" for now, then in zip(measure(node), old)))


def large(_options, nodes):
    node, routes = nodes[0], many_routes(ROUTES)
    node.apply(upstreams=UPSTREAMS, routes=routes)
    # A plan also shows the effect on recent requests.
    for other, n in itertools.product(nodes, range(20)):
        other.client().status(f"/nowhere/{n}")
    routes["r1"]["hosts"] = ["changed.example"]
    file = temporary_file("config.json", json.dumps({"version": 1, "upstreams": UPSTREAMS, "routes": routes}))
    show_times(f"gwctl plan for {ROUTES:,} routes, one field changed", lambda: node.gwctl("plan", "-f", file))
    routes |= many_routes(ROUTES, "more")
    labeled = {name: spec | {"labels": {"new": "yes"}} for name, spec in routes.items()}
    revisions = itertools.cycle([node.apply(routes=routes), node.apply(routes=labeled)])
    show_times(f"rollback of {len(routes):,} routes, until all nodes use it",
               lambda: node.gwctl("rollback", str(next(revisions)), "--yes", "--wait", "all"), 4)
    old = node.call("GET", "/v1/cluster")["revision"]
    change_often(node, CHANGES)
    for what, path in (("export of the present config", "config"),
                       (f"export of the config of {CHANGES:,} revisions ago", f"config?revision={old}"),
                       ("difference between both", f"diff?from={old}")):
        show_times(what, lambda: node.admin().fetch(f"/v1/{path}"))


def doctor(_options, nodes):
    leader = find_leader(nodes)
    with next(node for node in nodes if node is not leader).frozen():
        show_times("gwctl doctor with a frozen node",
                   lambda: leader.gwctl("doctor", statuses=(0, DOCTOR_FOUND_PROBLEMS)), 3)


def confirm(_options, nodes):
    # Last, because a node stays dead.
    for is_killed in False, True:
        leader, seconds = find_leader(nodes), size(2, 1)
        other = next(node for node in nodes if node is not leader)
        # The deadline is set a little later, so the result is a little too high.
        due = time.monotonic() + seconds
        other.apply(f"{WAIT}&confirm_within={seconds}s", routes={"risky": route("/risky")})
        time.sleep(max(0, due - 0.1 - time.monotonic()))
        if is_killed:
            leader.stop()
        until(lambda: other.client().status("/risky") == 404)
        show("a change is not confirmed, until it is reverted" + ", leader killed" * is_killed,
             f"{time.monotonic() - due:.2f} s")


PARTS = [small, large, doctor, confirm]
