"""CPU time of every feature through every interface, with the worst ratio first.

`data_plane` loads a node with one worker and its peers at the same time, with the same work. The
peer is nginx, or HAProxy where nginx can't do the work. Of several builds of nginx, the one with
the lowest cost counts. To profile one load, use `--only TEXT --rounds 1 --seconds 20`.

The declarations of the loads are in tests/bench/loads.
"""
import argparse
import os
import shutil
import statistics
from pathlib import Path

from harness.load import add_comparison_options, run_rounds
from harness.nodes import create_certificate
from harness.processes import scope
from loads import servers, traffic
from loads.clients import Proxy
from loads.table import Row, print_worst_first, report_progress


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
            servers.configure_gateway(gateway, load, origin)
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


PARTS = [data_plane]
