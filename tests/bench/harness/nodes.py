"""Nodes, clusters, and parts of their configs."""
import json
import os
import re
import signal
import time
from pathlib import Path

from . import ROOT, sizes
from .client import Client
from .processes import Process, free_port, run, temporary_path, until

GWNODE = Path(os.environ.get("PHALANX_GWNODE") or ROOT / "target/release/gwnode").absolute()
ONE_WORKER = ("--workers", "1")
# The query for a change that returns when all nodes use it.
WAIT = "wait=all&timeout=60s"
# Larger configs are applied in several documents.
ROUTES_PER_DOCUMENT = 10_000


class Node(Process):
    """A `gwnode` that is not in a cluster yet. `port` is its port for clients.

    On a `host` of a `Network`, only its admin socket can be reached from outside. `variables` are
    added to its environment.
    """

    def __init__(self, *options, program=GWNODE, host=None, port=None, proxy_ip="127.0.0.1", variables=None):
        self.data, self.gwctl_program = temporary_path("data"), program.with_name("gwctl")
        self.socket = self.data / "admin.sock"
        self.port, self.peer_port, self.admin_port = port or free_port(), free_port(), free_port()
        self.host, self.peer_address = host, f"{host.address if host else '127.0.0.1'}:{self.peer_port}"
        super().__init__(
            *(host.prefix if host else ()),
            program, "run", "--data", self.data, "--proxy", f"{proxy_ip}:{self.port}",
            "--peer", self.peer_address, "--admin", f"127.0.0.1:{self.admin_port}",
            "--promote-after", "100ms", "--shutdown-delay", "0s", "--log", "warn", *options,
            env=os.environ | (variables or {}))

    def start(self):
        super().start()
        self.wait_until(lambda: self.call("GET", "/healthz"))

    def restart(self):
        self.stop(signal.SIGTERM)
        self.start()
        until(lambda: self.call("GET", "/readyz"))

    def client(self):
        return Client(self.port)

    def admin(self):
        return Client(self.socket)

    def call(self, method, path, body=None):
        """Calls the admin API on a new connection."""
        return self.admin().call(method, path, body)

    def put(self, path, spec):
        """Stores an object such as `routes/all`, and waits until all nodes use it."""
        return self.call("PUT", f"/v1/{path}?{WAIT}", spec)

    def apply(self, query=WAIT, **sections):
        """Applies a document with these sections, and returns the revision."""
        document = json.dumps({"version": 1, **sections})
        return self.call("POST", f"/v1/apply?{query}", {"document": document})["revision"]

    def replace_config(self, document):
        """Replaces all objects by those of an unrelated document, whichever protections end."""
        planned = self.call("POST", "/v1/apply", {"document": document, "prune": True, "dry_run": True})
        names = ",".join(planned.get("unprotect", []))
        self.gwctl("apply", "-f", "-", "--prune", "--wait", "all", "--unprotect", names, input=document)

    def apply_routes(self, routes):
        items = list(routes.items())
        for first in range(0, len(items), ROUTES_PER_DOCUMENT):
            self.apply(routes=dict(items[first:first + ROUTES_PER_DOCUMENT]))

    def issue_key(self, consumer):
        """Returns a new API key, with the fields `id` and `key`."""
        return self.call("POST", f"/v1/keys?{WAIT}", {"consumer": consumer})

    def gwctl(self, *arguments, **options):
        return run(self.gwctl_program, "--socket", self.socket, *arguments, **options)

    def metrics(self):
        return self.admin().fetch("/metrics").decode()

    def metric(self, name, label=""):
        """Returns the sum of the series of `phalanx_NAME` that have `label`, such as `sink="a"`."""
        series = re.findall(rf"^phalanx_{name}({{.*}})? (\S+)", self.metrics(), re.M)
        return sum(float(value) for labels, value in series if label in labels)

    def set_certificate(self):
        """Gives the node a self-signed default certificate. Returns the paths of chain and key."""
        chain, key = create_certificate()
        self.gwctl("certificate", "set", "bench", "--chain", chain, "--key", key, "--default", "--wait", "all")
        return chain, key


def create_certificate(is_ca=True):
    """Returns the paths of chain and key of a new self-signed certificate for `localhost`.

    A node refuses the certificate of a server if it is that of a CA.
    """
    chain, key = temporary_path("chain.pem"), temporary_path("key.pem")
    run(*"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(),
        *(() if is_ca else ("-addext", "basicConstraints=critical,CA:FALSE")),
        "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost", "-out", chain, "-keyout", key)
    return chain, key


def start_node(*options, **keywords):
    """Starts a cluster of one node. The node's `formed` has the CA and the admin token."""
    node = Node(*options, **keywords)
    node.formed = node.call("POST", "/v1/cluster/init", {})
    return node


def start_cluster(count=3):
    """Starts a cluster, and returns its nodes when it tolerates a failure, if it can."""
    nodes = [Node() for _ in range(count)]
    form_cluster(nodes)
    return nodes


def form_cluster(nodes):
    """Makes a cluster of these nodes, and waits until it tolerates a failure, if it can."""
    first = nodes[0]
    first.formed = first.call("POST", "/v1/cluster/init", {})
    token = first.call("POST", "/v1/cluster/tokens", {"uses": len(nodes)})["token"]
    invitation = {"address": first.formed["join_address"], "token": token}
    for node in nodes[1:]:
        node.call("POST", "/v1/cluster/join", invitation)
    until(lambda: first.call("GET", "/v1/cluster")["tolerates"] >= (len(nodes) >= 3))


def find_leader(nodes):
    """Waits until all nodes are healthy, and returns the leader."""
    def leader():
        cluster = nodes[0].call("GET", "/v1/cluster")
        if any(member["health"] != "healthy" for member in cluster["members"]):
            return None
        addresses = [member["address"] for member in cluster["members"] if member["id"] == cluster["leader"]]
        return next((node for node in nodes if node.peer_address in addresses), None)

    return until(leader)


def time_until_refused(clients, *request, status=401):
    """Returns the milliseconds until each of the clients gets this status for a request."""
    start = time.monotonic()
    for client in clients:
        # `until` sleeps for longer than a revocation takes.
        while client.status(*request) != status:
            if time.monotonic() > start + 60:
                raise RuntimeError(f"the request still does not get {status} after 60 s")
    return (time.monotonic() - start) * 1000


def upstream(*ports):
    return {"targets": [{"address": f"127.0.0.1:{port}"} for port in ports]}


def route(path, **fields):
    """Returns a route for exactly this path. By default, the node itself responds with 200."""
    action = {} if fields.keys() & {"upstream", "compose"} else {"respond": {"status": 200}}
    return {"match": [{"path": {"exact": path}}], **action, **fields}


def many_routes(count, name="r"):
    """Returns routes to the upstream `origin`, with ten prefixes for each host."""
    return {f"{name}{n}": {"hosts": [f"{name}{n // 10}.test"], "match": [{"path": {"prefix": f"/p{n % 10}"}}],
                           "upstream": "origin"} for n in range(count)}


def wait_until_idle(*nodes: Node, quiet_s: float = 1) -> None:
    """Waits for the work that follows a change or a start, such as writing the store."""
    def is_idle() -> bool:
        before_us = [node.cpu_us() for node in nodes]
        time.sleep(quiet_s)
        return all(node.cpu_us() - old_us < 150_000 for node, old_us in zip(nodes, before_us, strict=True))

    if not sizes.is_smoke:
        until(is_idle)
