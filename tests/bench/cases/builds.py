"""CPU time per request of two builds, to see whether a change made requests more expensive.

Each build needs its gwctl beside it. Without `--old`, the build is compared with itself, and the
ratios show how exact the measurement is.
"""
from pathlib import Path

from harness.backends import start_origin, start_proxy
from harness.client import encode_request
from harness.load import Comparison, H2load, Wrk, add_comparison_options, requests_for_many_routes
from harness.nodes import GWNODE, ONE_WORKER, many_routes
from harness.processes import free_port
from harness.sizes import size

ROUTES = size(10_000, 10)


def add_options(parser):
    parser.add_argument("--old", type=Path, default=GWNODE, metavar="GWNODE", help="the build to compare with")
    parser.add_argument("--new", type=Path, default=GWNODE, metavar="GWNODE", help="default: this checkout")
    add_comparison_options(parser, rounds=20)


def start_build(origin, program):
    """Starts a node, and returns its loads by name."""
    tls_port = free_port()
    node = start_proxy(origin, *ONE_WORKER, "--proxy-tls", f"127.0.0.1:{tls_port}", program=program.absolute())
    node.set_certificate()
    node.apply_routes(many_routes(ROUTES))
    tls = f"https://localhost:{tls_port}/"
    return {
        "h1-plain": Wrk(node),
        "h1-tls": Wrk(node, [encode_request("/", {"host": "localhost"})], url=tls),
        "h2-tls": H2load(node, "-m10", url=tls),
        "routes-10k": Wrk(node, requests_for_many_routes(ROUTES)),
        "churn": Wrk(node, [encode_request("/", {"connection": "close"})]),
    }


def builds(options):
    origin = start_origin()
    old, new = start_build(origin, options.old), start_build(origin, options.new)
    table = Comparison(options, "old", "new")
    for name in old:
        table.add(name, old[name], new[name])


PARTS = [builds]
