"""Many nodes with three voters: changes and rate limits after half of the nodes stop at once."""
import itertools
import signal
import time

from harness.nodes import Node, route, start_node
from harness.processes import until
from harness.report import show, summarize, time_ms
from harness.sizes import add_size

OPTIONS = ("--voters-max", "3", "--workers", "1")
# Requests per second. Clients send twice as many.
LIMIT = 100


def add_options(parser):
    add_size(parser, "--nodes", 12, 4, "nodes before some stop")
    add_size(parser, "--seconds", 10, 1, "seconds after the stop, and also of each measurement of the limit")


def start(count):
    """Returns the voters and the other nodes of a new cluster."""
    first = start_node(*OPTIONS)
    nodes = [first, *(Node(*OPTIONS) for _ in range(count - 1))]
    invitation = {"address": first.formed["join_address"], "token": first.formed["join_token"]}
    for node in nodes[1:]:
        node.call("POST", "/v1/cluster/join", invitation)
    until(lambda: first.call("GET", "/v1/cluster")["tolerates"] == 1
          and all(node.metric("rate_limit_nodes") == count for node in nodes))
    policy = {"type": "rate-limit", "by": "route", "limit": {"requests": LIMIT, "per": "1s"}}
    first.apply(policies={"limit": policy}, routes={"limited": route("/", policies=["limit"])})
    voters = [node for node in nodes if node.metric("raft_voter")]
    return voters, [node for node in nodes if node not in voters]


def admitted(nodes, seconds):
    """Sends requests to the nodes in turn. Returns the admitted ones in percent of the limit."""
    clients, count = itertools.cycle([node.client() for node in nodes]), 0
    # The first two seconds fill the window.
    start_at = time.monotonic() + 2
    for number in range(-4 * LIMIT, 2 * LIMIT * seconds):
        time.sleep(max(0, start_at + number / (2 * LIMIT) - time.monotonic()))
        count += next(clients).status("/") == 200 and number >= 0
    return f"{100 * count / (LIMIT * (time.monotonic() - start_at)):.1f} % of the limit"


def stop_half(options, number, stops_voters=False):
    voters, others = start(options.nodes)
    show(f"admitted by {options.nodes} nodes", admitted(voters + others, options.seconds))
    count = min(options.nodes // 2, len(others))
    stopping = (voters + others if stops_voters else others)[:count]
    staying = [node for node in voters + others if node not in stopping]
    for node in stopping:
        node.popen.send_signal(number)
    times, stopped_at = [], time.monotonic()
    while time.monotonic() < stopped_at + max(1, options.seconds - 2):
        times.append(time_ms(staying[-1].call, "PUT", f"/v1/consumers/c{len(times)}", {}))
        time.sleep(0.05)
    show(f"{len(times)} changes right after {number.name} to {count} nodes", summarize(times))
    show(f"admitted by the other {len(staying)} nodes, from {options.seconds} s after the signal",
         admitted(staying, options.seconds))


def terminated(options):
    stop_half(options, signal.SIGTERM)


def killed(options):
    stop_half(options, signal.SIGKILL)


def voters_terminated(options):
    stop_half(options, signal.SIGTERM, stops_voters=True)


PARTS = [terminated, killed, voters_terminated]
