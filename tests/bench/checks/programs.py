"""Operations of real programs that work directly, but fail through a node. There must be none.

The programs are nginx and Tomcat as HTTP/2 targets, SeaweedFS (S3) with boto3 and rclone, Temporal,
Socket.IO, etcd, Prometheus, Subversion and gunicorn. `tests/bench/programs` has their operations. The
node has default settings, except for `raw_path` and `--underscores-in-headers`. So gRPC clients reach
it over TLS.

The first run downloads the programs, and needs micromamba. A smoke run has only nginx, etcd and
gunicorn.
"""
import contextlib
import functools
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from harness.nodes import create_certificate, start_node, upstream
from harness.processes import check, enter, free_port
from harness.report import print_heading, print_row, show
from programs import LIBRARIES, Endpoint, etcd, gunicorn, prometheus, subversion, web_servers

POLICIES = {"waf": {"type": "waf", "shadow": False}, "cache": {"type": "cache"}}


class Outcome(NamedTuple):
    """The errors and the durations of all calls of an operation."""
    errors: list
    times_s: list

    def __str__(self):
        if self.errors:
            return f"**{len(self.errors):,} of {len(self.times_s):,} fail**"
        return f"{len(self.times_s):,} ok, median {statistics.median(self.times_s):.2f} s"


def perform(operation, endpoint):
    outcome = Outcome([], [])

    def call():
        start = time.monotonic()
        try:
            operation.action(endpoint)
        except Exception as error:
            outcome.errors.append(" ".join(f"{type(error).__name__}: {error}".split()))
        outcome.times_s.append(time.monotonic() - start)

    with ThreadPoolExecutor(operation.clients) as pool:
        for _ in range(operation.count):
            pool.submit(call)
    return outcome


class Table:
    """Prints a row for each operation. It reports failures at the end, so that all parts run."""

    def __init__(self):
        self.operations, self.direct_failures, self.node_failures = 0, [], []
        print_heading("program", "operation", "directly", "through Phalanx")

    def compare(self, program, operations, direct, node, concurrently=False):
        """Performs the operations at both endpoints. `concurrently` is for those that mostly wait."""
        with ThreadPoolExecutor(2 * len(operations) if concurrently else 1) as pool:
            rows = [(operation.name, pool.submit(perform, operation, direct), pool.submit(perform, operation, node))
                    for operation in operations]
            for name, directly, through_node in rows:
                self.add(program, name, directly.result(), through_node.result())

    def add(self, program, name, directly, through_node):
        print_row(program, name, directly, through_node)
        self.operations += 1
        if directly.errors:
            self.direct_failures.append(f"{program}, {name}, directly: {directly.errors[0][-400:]}")
        elif through_node.errors:
            self.node_failures.append(f"{program}, {name}: {through_node.errors[0][-400:]}")

    def conclude(self):
        print()
        show("operations that fail only through Phalanx", f"{len(self.node_failures)} of {self.operations}")
        failures = self.direct_failures + self.node_failures
        check(not failures, "\n".join(["operations have failed:", *failures]))


@contextlib.contextmanager
def open_table():
    table = Table()
    yield table
    table.conclude()


def prepare(options):
    # The parts that need these libraries import their modules late, because a smoke run lacks them.
    sys.path.insert(0, str(LIBRARIES))
    return (enter(open_table()),)


def start_gateway(port, *policies, tls=False, tls_to_program=None, **upstream_fields):
    """Starts a node that forwards all requests to `port`, and returns its endpoint."""
    if tls_to_program:
        upstream_fields["tls"] = tls_to_program
    tls_port = free_port()
    node = start_node("--underscores-in-headers", "on", *(("--proxy-tls", f"127.0.0.1:{tls_port}") if tls else ()))
    node.apply(policies={name: POLICIES[name] for name in policies},
               upstreams={"program": upstream(port) | upstream_fields},
               routes={"all": {"raw_path": True, "policies": policies, "upstream": "program"}})
    if not tls:
        return Endpoint(node.port)
    # Temporal's SDK refuses the certificate of a CA.
    chain, key = create_certificate(is_ca=False)
    node.gwctl("certificate", "set", "bench", "--chain", chain, "--key", key, "--default", "--wait", "all")
    return Endpoint(tls_port, chain)


def needs_download(part):
    """Makes a smoke run skip the part."""
    @functools.wraps(part)
    def run_or_skip(options, table):
        if options.smoke:
            print(f"Skipped {part.__name__}: only a full run installs its programs.")
        else:
            part(options, table)

    return run_or_skip


def nginx(options, table):
    port, http2_port = web_servers.start_nginx_server()
    node = start_gateway(http2_port, protocol="http2")
    table.compare("nginx", web_servers.operations(posts=2500, clients=30), Endpoint(port), node)


@needs_download
def tomcat(options, table):
    port = web_servers.start_tomcat()
    node = start_gateway(port, protocol="http2")
    table.compare("Tomcat", web_servers.operations(posts=500, clients=40), Endpoint(port), node)


@needs_download
def s3(options, table):
    from programs import s3 as store

    plain, tls = store.start()
    for policies in [], ["waf"], ["cache"]:
        node = start_gateway(plain.port, *policies)
        table.compare(", ".join(["S3", *policies]), store.OPERATIONS, plain, node)
    for policies in [], ["waf", "cache"]:
        node = start_gateway(plain.port, *policies, tls=True)
        table.compare(", ".join(["S3", "TLS", *policies]), store.OPERATIONS, tls, node)


@needs_download
def temporal(options, table):
    from programs import temporal as workflows

    server = workflows.start()
    node = start_gateway(server.port, tls=True, protocol="http2")
    table.compare("Temporal", workflows.OPERATIONS, server, node, concurrently=True)


@needs_download
def socket_io(options, table):
    from programs import socket_io as chat

    server = chat.start()
    table.compare("Socket.IO", chat.OPERATIONS, server, start_gateway(server.port), concurrently=True)


def etcd_grpc(options, table):
    server = etcd.start()
    node = start_gateway(server.port, tls=True, protocol="http2")
    table.compare("etcd", etcd.OPERATIONS, server, node, concurrently=True)


@needs_download
def promtool(options, table):
    server = prometheus.start()
    table.compare("Prometheus", prometheus.OPERATIONS, server, start_gateway(server.port))


@needs_download
def svn(options, table):
    server = subversion.start()
    for policies in [], ["waf"]:
        node = start_gateway(server.port, *policies)
        table.compare(", ".join(["Subversion", *policies]), subversion.OPERATIONS, server, node)


def gunicorn_tls(options, table):
    server = gunicorn.start()
    node = start_gateway(server.port, tls_to_program={"ca": server.ca.read_text(), "sni": "localhost"})
    table.compare("gunicorn", gunicorn.OPERATIONS, server, node)


PARTS = [nginx, tomcat, s3, temporal, socket_io, etcd_grpc, promtool, svn, gunicorn_tls]
