"""Selling an API to many customers: their import, the work for one of them, and the monthly bill.

Each customer has a plan and a key. Each part uses single nodes.
"""
import argparse
import csv
import hashlib
import resource
import statistics
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from harness import sizes
from harness.client import encode_request
from harness.nodes import Node, route, start_node, time_until_refused, wait_until_idle
from harness.processes import check, repeating, temporary_file, until
from harness.report import print_heading, print_row, show, show_times, summarize, time_ms
from harness.sizes import add_size, size

PLANS = ("free", "paid")
ROUTES = ("orders", "search", "reports")
REVOCATION_INTERVAL_S = 0.25
# The requests of node/console/pages/consumer.js.
CONSUMER_PAGE = ("consumers/{}", "traffic/series?consumer={}&since=1h", "traffic?consumer={}&since=1h&limit=300",
                 "traffic?consumer={}&since=1h&by=reason,policy&limit=50", "keys?q=consumer%3D{}&last_use=true",
                 "limits?limit=1000&consumer={}", "usage?limit=1000&consumer={}", "history?consumer={}&limit=10")


def add_options(parser: argparse.ArgumentParser) -> None:
    add_size(parser, "--customers", 100_000, 20, "customers")
    add_size(parser, "--repeats", 15, 1, "customers whose page is loaded, and whose keys are deleted")


def name_of(number: int) -> str:
    return f"c-{number}"


def key_of(number: int) -> str:
    return hashlib.sha256(b"%d" % number).hexdigest()[:32]


def plan_of(number: int) -> str:
    return PLANS[number % len(PLANS)]


def route_of(number: int) -> str:
    return ROUTES[number % len(ROUTES)]


def start_seller() -> Node:
    """Starts a node with the plans and the routes, but without customers."""
    def monthly(requests: int) -> dict:
        return {"limit": {"requests": requests, "per": "month"}}

    node = start_node()
    node.apply(policies={"keys": {"type": "api-key"}, "plan": {"type": "quota", "by": "consumer", **monthly(100)}},
               groups={"free": {}, "paid": {"policies": {"plan": monthly(100_000)}}},
               routes={name: route(f"/{name}", policies=["keys", "plan"]) for name in ROUTES})
    return node


def write_customers(count: int) -> Path:
    rows = (f"C-{number},{key_of(number)},{plan_of(number)},buyer{number}@example.com\n" for number in range(count))
    return temporary_file("customers.csv", "Customer ID,API key,Plan,Email\n" + "".join(rows))


def import_customers(node: Node, path: Path) -> None:
    node.gwctl("consumer", "import", path, "--name", "Customer ID", "--key", "API key", "--group", "Plan",
               "--label", "Email", "--wait", "all")


def start_with_requests(count: int) -> Node:
    """Starts a node whose customers have sent one request each, and waits until it has counted them."""
    node = start_seller()
    import_customers(node, write_customers(count))
    client = node.client()
    for number in range(count):
        response = client.send_encoded(encode_request(f"/{route_of(number)}", {"x-api-key": key_of(number)}))
        check(response.status == 200, f"{name_of(number)} got {response.status}")
    until(lambda: node.call("GET", "/v1/traffic?since=1h")["total"]["requests"] == count)
    return node


def measure_cpu_ms(node: Node, action: Callable[..., object], *arguments: object) -> float:
    """Returns the CPU time of the node and of the commands that an action runs."""
    def total_ms() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return node.cpu_us() / 1000 + (commands.ru_utime + commands.ru_stime) * 1000

    before_ms = total_ms()
    action(*arguments)
    return total_ms() - before_ms


def importing(options: argparse.Namespace) -> None:
    node, path = start_seller(), write_customers(options.customers)

    def import_and_store() -> None:
        import_customers(node, path)
        wait_until_idle(node)

    for what, bars in ("import", ("30 s", 1)), ("second import", ("30 s", 0)):
        before = node.call("GET", "/v1/cluster")["revision"]
        cpu_ms = measure_cpu_ms(node, import_and_store)
        revisions = node.call("GET", "/v1/cluster")["revision"] - before
        show(f"{what} of {options.customers:,} customers: CPU of gwctl and node (bar: {bars[0]})",
             f"{cpu_ms / 1000:.1f} s")
        show(f"its revisions (bar: {bars[1]})", revisions)
    last_key = {"x-api-key": key_of(options.customers - 1)}
    check(node.client().status("/orders", last_key) == 200, "the last key does not work")


def revocation(options: argparse.Namespace) -> None:
    node, path = start_seller(), write_customers(options.customers)
    node.apply(consumers={"leaky": {"groups": ["paid"]}})
    # Issuing a key during the import would take the delay that a revocation must show.
    leaked = [node.issue_key("leaky") for _ in range(size(400, 2))]

    def revoke_next() -> float | None:
        if not leaked:
            return None
        issued = leaked.pop()
        call_ms = time_ms(node.call, "DELETE", f"/v1/keys/{issued['id']}")
        return call_ms + time_until_refused([node.client()], "/orders", {"x-api-key": issued["key"]})

    with repeating(revoke_next, REVOCATION_INTERVAL_S) as results:
        import_ms = time_ms(import_customers, node, path)
        wait_until_idle(node)
    times_ms = [result for result in results if result is not None]
    show(f"{len(times_ms)} revocations during an import of {import_ms / 1000:.1f} s, until 401 (bar: 2 s)",
         summarize(times_ms))


def load_page(node: Node, number: int) -> None:
    admin = node.admin()
    for path in CONSUMER_PAGE:
        admin.fetch("/v1/" + path.format(name_of(number)))


def delete_keys(node: Node, number: int) -> None:
    node.gwctl("key", "delete", "--consumer", name_of(number), "--wait", "all")


def consumer(options: argparse.Namespace) -> None:
    counts = options.customers // 10, options.customers
    nodes = [start_with_requests(count) for count in counts]
    print_heading("median CPU of node and gwctl", *(f"{count:,} customers, ms" for count in counts), "ratio (bar: 2)")
    for what, action in ("the console's page of one consumer", load_page), ("`key delete --consumer`", delete_keys):
        medians = []
        for node in nodes:
            wait_until_idle(node)
            costs_ms = [measure_cpu_ms(node, action, node, number) for number in range(options.repeats)]
            medians.append(statistics.median(costs_ms))
        print_row(what, *(f"{cost:.1f}" for cost in medians), f"{medians[1] / medians[0]:.2f}")
    print()
    for node in nodes:
        check(node.client().status("/orders", {"x-api-key": key_of(0)}) == 401, "a deleted key still works")


def current_month() -> str:
    return time.strftime("%Y-%m", time.gmtime())


def bill(options: argparse.Namespace) -> None:
    first_month = current_month()
    node = start_with_requests(options.customers)
    # A month may end during the run. Then one of the two may have no statistics, which gives the exit code 8.
    months = {first_month, current_month()}
    statuses = (0,) if len(months) == 1 else (0, 8)
    expected = Counter((name_of(number), plan_of(number), route_of(number)) for number in range(options.customers))

    def export() -> list[str]:
        return [node.gwctl("usage", "--month", month, "--by", "group,route", "-o", "csv", statuses=statuses).stdout
                for month in months]

    def measure(situation: str) -> None:
        show_times(f"the bill of {options.customers:,} customers by group and route, {situation} (bar: 5 s)", export, 3)
        admitted = Counter()
        for text in export():
            for row in csv.DictReader(text.splitlines()):
                admitted[row["consumer"], row["group"], row["route"]] += int(row["admitted"])
        check(admitted == expected, f"the bill has {admitted.total():,} requests, and {len(expected - admitted):,} "
                                    "customers lack theirs")
        show("its sum, with each request in the right row", f"{admitted.total():,}")

    measure("at once")
    if not sizes.is_smoke:
        node.restart()
        measure("after a restart")


PARTS = [importing, revocation, consumer, bill]
