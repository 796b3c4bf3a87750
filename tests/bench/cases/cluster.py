"""Three nodes: time for changes, revocations and failovers; large configs; restarts."""
import concurrent.futures
import time

from harness.nodes import WAIT, find_leader, many_routes, route, start_cluster, time_until_refused, upstream
from harness.processes import until
from harness.report import show, summarize, time_ms
from harness.sizes import add_size, size

ISSUERS = size(32, 2)


def add_options(parser):
    add_size(parser, "--changes", 1_000, 5, "single changes")
    add_size(parser, "--revocations", 200, 1, "API keys that are revoked")
    add_size(parser, "--failovers", 10, 1, "kills of the leader")
    add_size(parser, "--objects", 100_000, 10, "routes, and also API keys, of the large config")


def prepare(_options):
    nodes = start_cluster()
    nodes[0].apply(upstreams={"origin": upstream(1)}, consumers={"c": {}}, policies={"key": {"type": "api-key"}},
                   routes={"open": route("/open"), "key": route("/key", policies=["key"])})
    return (nodes,)


def show_changes(node, count, config):
    admin = node.admin()
    times = [time_ms(admin.call, "PUT", f"/v1/routes/{config}-{n}?{WAIT}", route(f"/{config}/{n}", upstream="origin"))
             for n in range(count)]
    show(f"{count:,} single changes of the {config} config, until all nodes use one", summarize(times))


def changes(options, nodes):
    show_changes(nodes[2], options.changes, "small")


def revocations(options, nodes):
    clients, times = [node.client() for node in nodes], []
    for _ in range(options.revocations):
        key = nodes[2].issue_key("c")
        request = "/key", {"x-api-key": key["key"]}
        for client in clients:
            client.fetch(*request)
        nodes[2].call("DELETE", f"/v1/keys/{key['id']}")
        times.append(time_until_refused(clients, *request))
    show(f"{len(times)} keys revoked, from the response until all nodes reject one", summarize(times))


def failovers(options, nodes):
    times, leader = [], find_leader(nodes)
    for n in range(options.failovers):
        other = next(node for node in nodes if node is not leader)
        leader.stop()
        times.append(time_ms(until, lambda: other.call("PUT", f"/v1/routes/failover-{n}", route(f"/failover/{n}"))))
        leader.start()
        leader = find_leader(nodes)
    show(f"{len(times)} kills of the leader, until another node accepts a write", summarize(times))


def issue_keys(node, count):
    def issue(first):
        admin = node.admin()
        for _ in range(first, count, ISSUERS):
            admin.call("POST", "/v1/keys", {"consumer": "c"})

    with concurrent.futures.ThreadPoolExecutor(ISSUERS) as pool:
        list(pool.map(issue, range(ISSUERS)))


def show_memory(what, node):
    show(f"memory {what}", f"{node.memory_mb():.0f} MB, at most {node.memory_mb('VmHWM'):.0f} MB")


def large(options, nodes):
    first = many_routes(min(10_000, options.objects // 2), "first")
    show(f"{len(first):,} routes in one apply, until all nodes use them",
         f"{time_ms(nodes[1].apply_routes, first):,.0f} ms")
    nodes[0].apply_routes(many_routes(options.objects - len(first)))
    rate = options.objects / time_ms(issue_keys, nodes[0], options.objects) * 1000
    show(f"{options.objects:,} keys issued, {ISSUERS} at a time", f"{rate:,.0f} per second")
    show_changes(nodes[2], max(1, options.changes // 5), "large")
    for number, node in enumerate(nodes, 1):
        show_memory(f"of node {number}", node)
    for node in nodes:
        node.stop()
    start = time.monotonic()
    nodes[0].start()
    until(lambda: nodes[0].client().status("/open") == 200)
    show("restart after all nodes were killed, until the first request", f"{time.monotonic() - start:.2f} s")
    show_memory("after the restart", nodes[0])


PARTS = [changes, revocations, failovers, large]
