"""CPU time per request with up to 100,000 routes, and while the config changes every 100 ms.

A change counts with all its work: the gate, replicating, storing, compiling and installing it.
"""
import argparse
import itertools
import time

from harness.backends import start_origin, start_proxy
from harness.load import Comparison, Wrk, add_comparison_options, encode_request, requests_for_many_routes
from harness.nodes import Node, many_routes, route, start_node, upstream
from harness.processes import repeating, scope
from harness.report import show
from harness.sizes import add_size, size


def add_options(parser: argparse.ArgumentParser) -> None:
    add_comparison_options(parser, seconds=3)
    add_size(parser, "--routes", 1_000, 10, "routes of the config that changes")


def prepare(_options: argparse.Namespace) -> tuple[Node]:
    return (start_origin(),)


def start_with_routes(origin: Node, count: int) -> Node:
    node = start_proxy(origin)
    node.apply_routes(many_routes(count))
    return node


def many(options: argparse.Namespace, origin: Node) -> None:
    def start_load(count: int) -> Wrk:
        return Wrk(start_with_routes(origin, count), requests_for_many_routes(count))

    table, few = Comparison(options, "10 routes", "more routes"), start_load(10)
    for count in size((10_000, 100_000), (30,)):
        if table.is_selected(name := f"{count:,} routes"):
            with scope():
                table.add(name, few, start_load(count))


def changes(options: argparse.Namespace, origin: Node) -> None:
    quiet, changing = (start_with_routes(origin, options.routes) for _ in range(2))
    numbers = itertools.count()

    def change() -> None:
        """Changes the headers of the loaded route, its targets, or another route."""
        number = next(numbers)
        unused = {"address": f"127.0.0.1:{1 + number % 2}", "weight": 0}
        kinds = [
            ("routes/all", {"upstream": "origin", "request": {"headers": {"set": {"x-change": str(number)}}}}),
            ("upstreams/origin", {"targets": [*upstream(origin.port)["targets"], unused]}),
            ("routes/other", route(f"/other/{number}", upstream="origin")),
        ]
        changing.put(*kinds[number % len(kinds)])

    # Each kind of change once, because a short run would not reach all of them.
    for _ in range(3):
        change()
    table, start = Comparison(options, "without changes", "with changes"), time.monotonic()
    with repeating(change, 0.1) as made:
        table.add(f"{options.routes:,} routes", Wrk(quiet), Wrk(changing))
    show("\nchanges per second", f"{len(made) / (time.monotonic() - start):.1f}")


def start_protected(origin: Node, routes: dict[str, dict]) -> Node:
    """Starts a node with these routes. Nine in ten get an `ip` policy, but not the last one."""
    node = start_node()
    node.apply(upstreams={"origin": upstream(origin.port)}, policies={"local": {"type": "ip", "allow": ["127.0.0.1"]}})
    for number, spec in enumerate(reversed(routes.values())):
        spec["policies"] = ["local"] if number % 10 else []
    node.apply_routes(routes)
    return node


def regexes(options: argparse.Namespace, origin: Node) -> None:
    """One host has a regex for each operation of an API."""
    def operations(count: int) -> dict[str, dict]:
        paths = (f"/repos/(?<owner>[^/]+)/(?<repo>[^/]+)/res{n}" for n in range(count))
        return {f"r{n}": {"match": [{"path": {"regex": path}}], "upstream": "origin"} for n, path in enumerate(paths)}

    counts = size((50, 1_000, 2_000), (3, 5))
    nodes = {count: start_protected(origin, operations(count)) for count in counts}
    few, *more = (Wrk(node, [encode_request(f"/repos/a/b/res{count - 1}")]) for count, node in nodes.items())
    table = Comparison(options, f"{counts[0]} regexes", "more regexes")
    for count, load in zip(counts[1:], more, strict=True):
        table.add(f"{count:,} regexes", few, load)


PARTS = [many, changes, regexes]
