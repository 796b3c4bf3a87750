"""CPU time of every feature through every interface, with the worst ratio first.

`data_plane` loads a node with one worker and its peers at the same time, with the same work. The
peer is nginx, or HAProxy where nginx can't do the work. Of several builds of nginx, the one with
the lowest cost counts. To profile one load, use `--only TEXT --rounds 1 --seconds 20`.

`control_plane` times the admin API, gwctl and the console's requests at a usual size of the config,
and at ten times that size. The time is that of the node and of gwctl together.

The declarations of the loads are in tests/bench/loads.
"""
import argparse
import itertools
import os
import resource
import shutil
import statistics
from pathlib import Path

from harness.load import add_comparison_options, run_rounds
from harness.nodes import Node, create_certificate, start_node, wait_until_idle
from harness.processes import scope
from harness.sizes import size
from loads import operations, servers, traffic
from loads.clients import Proxy
from loads.table import Row, print_worst_first, report_progress

# Each call of an operation gets another number.
NUMBERS = itertools.count()
CALLS_PER_ROUND = size(3, 1)
# A snapshot may follow a change that costs this much. It is no cost of the requests.
LARGE_CHANGE_US = 200_000
SNAPSHOT_DELAY_S = 3


def add_options(parser: argparse.ArgumentParser) -> None:
    add_comparison_options(parser, rounds=7, seconds=0.7)
    parser.add_argument("--nginx", type=Path, action="append", metavar="BINARY",
                        help="a peer; may be repeated (default: from PATH, and from conda-forge if installed)")
    parser.add_argument("--io-uring", action="store_true", help="let the node use io_uring")


def find_nginx() -> list[Path]:
    tools = os.environ.get("PHALANX_TOOLS")
    current = Path(tools).glob("conda/nginx/sbin/nginx") if tools else []
    return [Path(shutil.which("nginx")), *current]


def compare(options: argparse.Namespace, load: servers.Traffic, gateway: Proxy, peers: list[Proxy]) -> Row:
    rounds = run_rounds([load.client.start(proxy) for proxy in (gateway, *peers)], options)
    for results in rounds:
        for result in results:
            load.client.check_result(result)

    costs, *peer_costs = ([result.cpu_us for result in results] for results in zip(*rounds, strict=True))
    best_costs, best = min(zip(peer_costs, peers, strict=True), key=lambda pair: statistics.median(pair[0]))
    return Row(load.name, costs, best_costs, best.name)


def data_plane(options: argparse.Namespace) -> None:
    loads = [load for load in traffic.declare_all() if options.only in load.name]
    if not loads:
        return
    origin, certificate = servers.start_origin(), create_certificate()
    gateways = {node_options: servers.start_gateway(node_options, options.io_uring, certificate)
                for node_options in {load.node_options for load in loads}}

    rows, versions = [], set()
    for load in loads:
        with scope():
            gateway = gateways[load.node_options]
            before_us = gateway.process.cpu_us()
            servers.configure_gateway(gateway, load, origin)
            if gateway.process.cpu_us() - before_us > LARGE_CHANGE_US:
                wait_until_idle(gateway.process, quiet_s=SNAPSHOT_DELAY_S)
            if load.haproxy:
                peers = [servers.start_haproxy(Path(shutil.which("haproxy")), load, origin)]
            else:
                peers = [servers.start_nginx(program.absolute(), load, origin, certificate)
                         for program in options.nginx or find_nginx()]
            versions |= {peer.name for peer in peers}
            rows.append(report_progress(compare(options, load, gateway, peers)))

    print_worst_first(rows, "CPU for a request or message", "Phalanx, µs", "peer, µs", "peer")
    if ratios := [row.ratio() for row, load in zip(rows, loads, strict=True) if load.is_in_mean]:
        print(f"\nGeometric mean of {len(ratios)} loads, without TLS handshakes and 404s: "
              f"{statistics.geometric_mean(ratios):.2f}")
    print(f"Peers: {', '.join(sorted(versions))}. The node ran {'with' if options.io_uring else 'without'} io_uring.")


def read_cpu_ms(node: Node) -> float:
    """Returns the CPU time of the node, and of the programs that have ended, such as gwctl."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return node.cpu_us() / 1000 + (ended.ru_utime + ended.ru_stime) * 1000


def time_round_ms(operation: operations.Operation, node: Node) -> float:
    costs = []
    for number in itertools.islice(NUMBERS, CALLS_PER_ROUND):
        if operation.before:
            operation.before(node, number)
        before_ms = read_cpu_ms(node)
        operation.action(node, number)
        costs.append(read_cpu_ms(node) - before_ms)
    return statistics.mean(costs)


def compare_sizes(options: argparse.Namespace, config: operations.Config) -> list[Row]:
    """Returns a row for the creation of the config, divided by its size, and one for each operation."""
    whole = f"API: create all {config.objects}, for each"
    selected = [each for each in config.operations if options.only in f"{each.name} {config.objects}"]
    if not selected and options.only not in whole:
        return []

    # A smoke run compares one node with itself.
    counts, nodes, creation_ms = size((config.count, 10 * config.count), (5,)), [], []
    for count in counts:
        node = start_node()
        before_ms = read_cpu_ms(node)
        config.create(node, count)
        creation_ms.append((read_cpu_ms(node) - before_ms) / count)
        nodes.append(node)
    remark = f"{counts[-1]:,} and {counts[0]:,} {config.objects}"
    rows = [report_progress(Row(whole, creation_ms[-1:], creation_ms[:1], remark))]

    for operation in selected:
        # The first round is a warm-up.
        rounds = [[time_round_ms(operation, node) for node in nodes] for _ in range(size(1, 0) + options.rounds)]
        costs = list(zip(*rounds[-options.rounds:], strict=True))
        rows.append(report_progress(Row(operation.name, costs[-1], costs[0], remark)))
    return rows


def control_plane(options: argparse.Namespace) -> None:
    rows = []
    for config in operations.CONFIGS:
        with scope():
            rows += compare_sizes(options, config)
    if rows:
        print_worst_first(rows, "CPU for an operation", "large config, ms", "small config, ms", "configs")


PARTS = [data_plane, control_plane]
