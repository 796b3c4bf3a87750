"""CPU time per request with up to 100,000 routes, and while the config changes every 100 ms.

A change counts with all its work: replicating, storing, compiling and installing it.
"""
import itertools
import time

from harness.backends import start_origin, start_proxy
from harness.load import Comparison, Wrk, add_comparison_options, requests_for_many_routes
from harness.nodes import many_routes, route, upstream
from harness.processes import repeating, scope
from harness.report import show
from harness.sizes import add_size, size


def add_options(parser):
    add_comparison_options(parser, seconds=3)
    add_size(parser, "--routes", 1_000, 10, "routes of the config that changes")


def prepare(_options):
    return (start_origin(),)


def start_with_routes(origin, count):
    node = start_proxy(origin)
    node.apply_routes(many_routes(count))
    return node


def many(options, origin):
    def start_load(count):
        return Wrk(start_with_routes(origin, count), requests_for_many_routes(count))

    table, few = Comparison(options, "10 routes", "more routes"), start_load(10)
    for count in size((10_000, 100_000), (30,)):
        if table.is_selected(name := f"{count:,} routes"):
            with scope():
                table.add(name, few, start_load(count))


def changes(options, origin):
    quiet, changing = (start_with_routes(origin, options.routes) for _ in range(2))
    numbers = itertools.count()

    def change():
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


PARTS = [many, changes]
