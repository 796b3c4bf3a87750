"""`gwctl traffic`: exact sums, the time for a query, and memory for 10,000 routes."""

from harness.client import encode_request
from harness.load import H2load, Wrk, run_together
from harness.nodes import route, start_cluster, start_node
from harness.processes import repeating, until
from harness.report import show, show_times, summarize, time_ms
from harness.sizes import add_size, size


def add_options(parser):
    add_size(parser, "--requests", 10_000_000, 30, "requests whose sums are checked")


def configure_pairs(node, routes, consumers):
    """Applies routes that need a key. Returns a request for each pair of route and consumer."""
    names = [f"c{n}" for n in range(consumers)]
    node.apply(consumers=dict.fromkeys(names, {}), policies={"key": {"type": "api-key"}},
               routes={f"r{n}": route(f"/{n}", policies=["key"]) for n in range(routes)})
    keys = [node.issue_key(name)["key"] for name in names]
    return [encode_request(f"/{n}", {"x-api-key": key}) for n in range(routes) for key in keys]


def check_sums(nodes, count):
    nodes[0].put("routes/all", route("/"))
    loads = [H2load(node, "--h1", f"-m{size(64, 2)}", f"-n{count // 3}", connections=8) for node in nodes]
    sent = sum(result.checked().requests for result in run_together(loads, None))

    def total(by):
        return sum(row["requests"] for row in nodes[0].call("GET", f"/v1/traffic?since=1h&by={by}")["rows"])

    # Workers report their counts every second.
    until(lambda: sum(node.metric("requests_total") for node in nodes) == sent)
    show("requests by the load generator and by phalanx_requests_total", f"{sent:,}")
    for by in "route", "consumer", "node":
        until(lambda: total(by) == sent)
        show(f"sum by {by}", f"{sent:,}")
    # Addresses are counted from a sample.
    show("sum by address", f"{total('address'):,}")


def queries(options):
    nodes = start_cluster()
    check_sums(nodes, options.requests)
    requests = configure_pairs(nodes[0], size(400, 2), size(5, 1))
    for result in run_together([Wrk(node, requests) for node in nodes], 60):
        result.checked()
    for query in "--since 5m", "--since 1h", "--by route,consumer --since 1h":
        show_times(f"gwctl traffic {query}", lambda: nodes[0].gwctl("traffic", *query.split()))
    with nodes[2].frozen():
        show_times("gwctl traffic, with a frozen node", lambda: nodes[0].gwctl("traffic", "--since", "1h"), 3)


def memory(_options):
    node = start_node()
    requests = configure_pairs(node, size(10_000, 5), 2)
    # Memory that the large change has freed would hide the growth.
    node.restart()
    Wrk(node, requests[:2], connections=16).run(3).checked()
    before, load = node.memory_mb("RssAnon"), Wrk(node, requests, connections=16)
    quiet, scraped, scrapes = [], [], []
    # Long enough for a whole minute to be stored.
    for _ in range(size(7, 1)):
        quiet.append(load.run(5).checked().p99_ms)
        with repeating(lambda: (time_ms(node.metrics), node.memory_mb("RssAnon")), 1) as samples:
            scraped.append(load.run(5).checked().p99_ms)
        scrapes += samples
    times, sizes = zip(*scrapes)
    show(f"more memory for {len(requests):,} pairs of route and consumer",
         f"{node.memory_mb('RssAnon') - before:.0f} MB, at most {max(sizes) - before:.0f} MB")
    show("scrape under full load", summarize(times))
    show("p99 of clients without scrapes", summarize(quiet))
    show("p99 of clients with a scrape every second", summarize(scraped))


PARTS = [queries, memory]
