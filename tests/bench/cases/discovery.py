"""Targets and routes from registries: deploys, a start without them, delays, and CPU time.

It uses the kube-apiserver, etcd and consul in PATH, in a network namespace of its own.

deploys      targets from Kubernetes, from Consul and from `gwctl upstream register` are replaced one by
             one under POSTs. Each stops 1 s after its source was told
cold_start   all three nodes are killed and started while the API server, Consul and the DNS are down.
             Each gets requests from the moment at which its /readyz is 200
propagation  with many HTTPRoutes, the time from the API server's response until all three nodes send
             requests to a new endpoint, or follow a new route to a Service that had no route
failover     with many HTTPRoutes, the revisions and the writes to the API server after the leader is killed
churn        a node's CPU time for changes of one EndpointSlice, with many upstreams and with 10

A part fails if a request fails, or if there is a revision or a write that should not be.
"""
import asyncio
import collections
import concurrent.futures
import contextlib
import http.client
import ipaddress
import itertools
import json
import random
import signal
import statistics
import threading
import time

from harness import kubernetes
from harness.backends import Backend, start_name_server
from harness.client import Client
from harness.nodes import Node, find_leader, form_cluster, route, start_cluster, start_node
from harness.processes import Process, check, free_port, repeating, temporary_file, temporary_path, until
from harness.report import print_heading, print_row, show, summarize, time_ms
from harness.sizes import add_size, size

# The port of the targets that are started and stopped, and the port of the server for all other
# addresses.
POD_PORT, ECHO_PORT = 8080, 8081
CONSUL_PORT = 8500
STOP_AFTER_S = 1
# The time between the replacements of two targets.
REPLACE_INTERVAL_S = 0.25
# A node stores its targets within this time.
STORED_AFTER_S = 1
ENDPOINT_BAR_MS, ROUTE_BAR_MS, CHURN_BAR = 100, 150, 2
FEW_UPSTREAMS = 10
SETUP_TIMEOUT_S = 600
# The API server logs one line for each write that the nodes attempt.
AUDIT_POLICY = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": [
    {"level": "Metadata", "users": ["phalanx"], "verbs": ["create", "update", "patch", "delete"]}]}

# Unused addresses. Unlike a generator, this iterator can be shared by threads.
addresses = map(str, map(ipaddress.ip_network(kubernetes.POD_NETWORK).__getitem__, itertools.count(2)))


def add_options(parser):
    add_size(parser, "--targets", 10, 2, "targets of an upstream")
    add_size(parser, "--deploys", 3, 1, "times that all targets are replaced")
    add_size(parser, "--load-seconds", 15, 1, "seconds of requests after the cold start")
    add_size(parser, "--routes", 3_000, 3, "HTTPRoutes, each with a Service of its own")
    add_size(parser, "--samples", 30, 1, "new endpoints, and new routes")
    add_size(parser, "--quiet-seconds", 60, 1, "seconds to wait after the leader is killed")
    add_size(parser, "--upstreams", 1_000, 12, "upstreams of the larger node")
    add_size(parser, "--changes", 1_000, 3, "changes of the EndpointSlice")
    add_size(parser, "--change-interval", 20, 20, "milliseconds between two of these changes")
    parser.add_argument("--crds", metavar="FOLDER",
                        help="config/crd/standard of the Gateway API (default: CRDs without a schema)")


class Kubernetes(kubernetes.ApiServer):
    """An API server with the CRDs and a GatewayClass. `api` is a client for the main thread."""

    def __init__(self, crds):
        self.audit_log, self.namespaces = temporary_path("audit.log"), set()
        super().__init__(f"--audit-policy-file={temporary_file('audit.json', json.dumps(AUDIT_POLICY))}",
                         f"--audit-log-path={self.audit_log}")
        self.api = self.client()
        self.api.grant("discovery")
        self.api.grant("gateway-api")
        self.api.install_crds(crds)
        self.api.apply("GatewayClass phalanx", {"spec": {"controllerName": "phalanx.internal/gateway"}})

    def count_writes(self):
        return self.audit_log.read_bytes().count(b"\n")

    def add_registry(self, node, namespace, **fields):
        """Creates a namespace, and gives the node the registry `prod`, which sees only this namespace."""
        self.api.apply(f"Namespace {namespace}")
        node.gwctl("secret", "set", "prod", input=self.kubeconfig())
        node.put("registries/prod", {"type": "kubernetes", "kubeconfig": "prod", "namespaces": [namespace], **fields})

    def add_gateway(self, node, namespace):
        """Like `add_registry`, with the controller and the Gateway `main`."""
        self.add_registry(node, namespace, gateway_api={"addresses": ["203.0.113.7"]})
        listener = {"name": "http", "port": 80, "protocol": "HTTP"}
        self.api.apply(f"Gateway {namespace}/main", {"spec": {"gatewayClassName": "phalanx", "listeners": [listener]}})

    def for_each(self, action, names):
        """Calls `action(api, name)` for all names, on several connections."""
        def work(share):
            api = self.client()
            for name in share:
                action(api, name)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(work, [names[first::4] for first in range(4)]))


class Consul(Process):
    def __init__(self):
        super().__init__("consul", "agent", "-dev", "-bind", "127.0.0.1", "-hcl", "disable_update_check = true")
        self.wait_until(lambda: Client(CONSUL_PORT).call("GET", "/v1/catalog/service/consul"))

    def add(self, address):
        instance = {"Node": address, "Address": address, "Service": {"Service": "app", "Port": POD_PORT}}
        Client(CONSUL_PORT).call("PUT", "/v1/catalog/register", instance)

    def remove(self, address):
        Client(CONSUL_PORT).call("PUT", "/v1/catalog/deregister", {"Node": address})


class Slice:
    """The EndpointSlice of the Service `app`."""

    def __init__(self, api, namespace):
        self.api, self.service, self.addresses = api, f"{namespace}/app", []

    def add(self, address):
        self.write([*self.addresses, address])

    def remove(self, address):
        self.write([other for other in self.addresses if other != address])

    def write(self, new_addresses):
        self.addresses = new_addresses
        self.api.put_endpoints(self.service, new_addresses, {"http": POD_PORT})


class Registrars:
    """Runs `gwctl upstream register` for each target of the upstream `registered`."""

    def __init__(self, nodes):
        first, self.processes = nodes[0], {}
        created = first.gwctl("token", "create", "--role", "registrar", "--upstream", "registered",
                              "--label", "hosts", "--output", "json")
        self.command = (
            first.gwctl_program, "--address", ",".join(f"127.0.0.1:{node.admin_port}" for node in nodes),
            "--ca", temporary_file("ca.pem", first.formed["ca_certificate"]),
            "--token-file", temporary_file("token", json.loads(created.stdout)["token"]))

    def add(self, address):
        process = Process(*self.command, "upstream", "register", "registered", f"{address}:{POD_PORT}")
        process.wait_until(lambda: "is registered" in process.log.read_text())
        self.processes[address] = process

    def remove(self, address):
        self.processes[address].popen.send_signal(signal.SIGTERM)


class Pod(Backend):
    """A target with a new address. It responds after 10 ms, so that requests are in flight."""

    def __init__(self):
        self.address, self.last_request_at = next(addresses), None
        super().__init__(self.work, (self.address, POD_PORT))

    async def work(self, _request):
        self.last_request_at = time.monotonic()
        await asyncio.sleep(0.01)
        return 200, {}, b"done"


async def echo_address(request):
    return 200, {}, request.local_address[0].encode()


def prepare(options):
    kubernetes.enter_namespace(options)
    Backend(echo_address, ("0.0.0.0", ECHO_PORT))
    return (Kubernetes(options.crds),)


def revision(node):
    return node.call("GET", "/v1/cluster")["revision"]


def verdict(value, bar):
    return f"{'within' if value <= bar else 'ABOVE'} the bar of {bar}"


def post(client, path):
    """Returns the status of a POST, which a node can't simply repeat, or the name of the error."""
    try:
        return client.status(path, None, "order")
    except (OSError, http.client.HTTPException) as error:
        client.close()
        return type(error).__name__


@contextlib.contextmanager
def posting(nodes, paths, connections=1, interval_s=0.02):
    """Sends POSTs for these paths to all nodes. After the block, the yielded `Counter` has their statuses."""
    def sender(node):
        client, turns = node.client(), itertools.cycle(paths)
        return repeating(lambda: post(client, next(turns)), interval_s)

    statuses = collections.Counter()
    with contextlib.ExitStack() as stack:
        results = [stack.enter_context(sender(node)) for node in nodes * connections]
        yield statuses
    statuses.update(itertools.chain(*results))


def count_failed(statuses):
    return statuses.total() - statuses[200]


def wait_for_targets(nodes, upstream, pods):
    """Waits until each node sends requests to these pods, and to no other."""
    def in_use(node):
        items = json.loads(node.gwctl("targets", "--upstream", upstream, "--output", "json").stdout)["items"]
        return {item.get("address") for item in items if item["state"] == "in_use"}

    until(lambda: all(in_use(node) == {f"{pod.address}:{POD_PORT}" for pod in pods} for node in nodes))


def start_sources(nodes, server, namespace, count):
    """Creates an upstream and a route for each source. Returns each source with its pods, by name."""
    targets = {"kubernetes": {"registry": "prod", "service": f"{namespace}/app", "port": "http"},
               "consul": {"registry": "dc1", "service": "app"},
               "registered": {"registered": [kubernetes.POD_NETWORK]}}
    consul = Consul()
    nodes[0].apply(registries={"dc1": {"type": "consul", "address": f"http://127.0.0.1:{CONSUL_PORT}"}},
                   upstreams={name: {"targets": [target]} for name, target in targets.items()},
                   routes={name: route(f"/{name}", upstream=name) for name in targets})
    sources = {"kubernetes": Slice(server.api, namespace), "consul": consul, "registered": Registrars(nodes)}
    pods = {name: [Pod() for _ in range(count)] for name in sources}
    for name, source in sources.items():
        for pod in pods[name]:
            source.add(pod.address)
        wait_for_targets(nodes, name, pods[name])
    return {name: (source, pods[name]) for name, source in sources.items()}


def replace_pods(source, pods, count):
    """Replaces the oldest pod `count` times. Returns each old pod with the time when the source was told."""
    told, timers = {}, []
    for _ in range(count):
        pods.append(Pod())
        source.add(pods[-1].address)
        time.sleep(REPLACE_INTERVAL_S)
        old = pods.pop(0)
        source.remove(old.address)
        told[old] = time.monotonic()
        timers.append(threading.Timer(STOP_AFTER_S, old.stop))
        timers[-1].start()
    for timer in timers:
        timer.join()
    return told


def deploys(options, server):
    nodes = start_cluster()
    server.add_registry(nodes[0], "deploys")
    sources = start_sources(nodes, server, "deploys", options.targets)
    print_heading(f"{options.targets} targets, replaced {options.deploys} times", "POSTs", "failed", "revisions",
                  "last request to an old target, after its source was told")
    for name, (source, pods) in sources.items():
        before = revision(nodes[0])
        with posting(nodes, [f"/{name}"], size(3, 1)) as statuses:
            told = replace_pods(source, pods, options.targets * options.deploys)
            wait_for_targets(nodes, name, pods)
            until(lambda: all(pod.last_request_at for pod in pods))
        # A node repeats a request whose connection is refused, so failures alone would hide a slow node.
        late_s = max(0, *((pod.last_request_at or at) - at for pod, at in told.items()))
        revisions = revision(nodes[0]) - before
        print_row(name, f"{statuses.total():,}", count_failed(statuses), revisions, f"{late_s * 1000:,.0f} ms")
        check(not count_failed(statuses) and not revisions, f"{name}: {statuses}, {revisions} revisions")


def put_service(api, service):
    # Without a cluster IP, the API server has less to do.
    api.apply(f"Service {service}", {"spec": {"clusterIP": "None", "ports": [{"name": "http", "port": 80}]}})
    api.put_endpoints(service, [next(addresses)], {"http": ECHO_PORT})


def put_route(api, service):
    """Creates an HTTPRoute from `/NAMESPACE/NAME` to the Service `NAMESPACE/NAME`."""
    rule = {"matches": [{"path": {"type": "PathPrefix", "value": f"/{service}"}}],
            "backendRefs": [{"name": service.partition("/")[2], "port": 80}]}
    api.apply(f"HTTPRoute {service}", {"spec": {"parentRefs": [{"name": "main"}], "rules": [rule]}})


def is_programmed(http_route):
    parents = http_route.get("status", {}).get("parents", [])
    return any((condition["type"], condition["status"]) == ("Programmed", "True")
               for parent in parents for condition in parent["conditions"])


def publish_routes(server, node, namespace, count):
    """Creates a Gateway and HTTPRoutes, and returns their paths when all are `Programmed`."""
    def are_attached():
        time.sleep(size(0.2, 0))
        listeners = server.api.get(f"Gateway {namespace}/main").get("status", {}).get("listeners", [])
        return sum(listener["attachedRoutes"] for listener in listeners) == count

    def are_programmed():
        # A list of all routes is expensive.
        time.sleep(size(1, 0))
        return all(map(is_programmed, server.api.get(f"HTTPRoute {namespace}/")["items"]))

    services = [f"{namespace}/s{n}" for n in range(count)]
    server.add_gateway(node, namespace)
    server.for_each(put_service, services)
    created_ms = time_ms(server.for_each, put_route, services)
    programmed_ms = time_ms(until, lambda: are_attached() and are_programmed(), SETUP_TIMEOUT_S)
    print()
    show(f"creating {count:,} HTTPRoutes; then until all are Programmed",
         f"{created_ms / 1000:.1f} s; {programmed_ms / 1000:.1f} s")
    return [f"/{service}" for service in services]


def cold_start(options, server):
    def start_and_load(node):
        node.start()
        ready_ms = time_ms(until, lambda: node.call("GET", "/readyz"))
        with posting([node], paths) as statuses:
            time.sleep(options.load_seconds)
        return ready_ms, statuses

    records = {"app.test": next(addresses)}
    start_name_server(lambda name: records.get(name.lower()), dns_port := free_port())
    nodes = [Node(f"--dns-servers=127.0.0.1:{dns_port}") for _ in range(3)]
    form_cluster(nodes)
    paths = publish_routes(server, nodes[0], "cold", 1)
    sources = start_sources(nodes, server, "cold", options.targets)
    nodes[0].apply(upstreams={"dns": {"targets": [{"address": f"app.test:{ECHO_PORT}"}]}},
                   routes={"dns": route("/dns", upstream="dns")})
    paths += [f"/{name}" for name in [*sources, "dns"]]
    until(lambda: all(post(node.client(), path) == 200 for node in nodes for path in paths))
    time.sleep(STORED_AFTER_S)
    records.clear()
    for process in server, sources["consul"][0], *nodes:
        process.stop()
    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
        results = list(pool.map(start_and_load, nodes))
    print_heading("start without the API server, Consul and the DNS", "from /healthz to /readyz", "POSTs", "failed")
    for number, (ready_ms, statuses) in enumerate(results, 1):
        print_row(f"node {number}", f"{ready_ms:,.0f} ms", f"{statuses.total():,}", count_failed(statuses))
    check(not any(count_failed(statuses) for _, statuses in results), f"requests have failed: {results}")
    server.start()
    server.api = server.client()


def time_until_followed(clients, path, statuses, address=""):
    """Returns the milliseconds until each client gets 200, from `address` if given. Counts the `statuses`."""
    def is_followed(client):
        response = client.send_request(path)
        statuses[response.status] += 1
        return response.status == 200 and address in ("", response.body.decode())

    return time_ms(lambda: [until(lambda: is_followed(client)) for client in clients])


def propagation(options, server):
    nodes, api = start_cluster(), server.api
    paths = publish_routes(server, nodes[0], "propagation", options.routes)
    new_services = [f"propagation/new{n}" for n in range(options.samples)]
    server.for_each(put_service, new_services)
    clients, probes, endpoint_ms, route_ms = [node.client() for node in nodes], collections.Counter(), [], []
    with posting(nodes, paths, interval_s=0.05) as statuses:
        for service in new_services:
            path, address = random.choice(paths), next(addresses)
            api.put_endpoints(path[1:], [address], {"http": ECHO_PORT})
            endpoint_ms.append(time_until_followed(clients, path, probes, address))
            put_route(api, service)
            route_ms.append(time_until_followed(clients, f"/{service}", probes))
            until(lambda: is_programmed(api.get(f"HTTPRoute {service}")))
    for what, times, bar in ("endpoint", endpoint_ms, ENDPOINT_BAR_MS), ("route", route_ms, ROUTE_BAR_MS):
        show(f"a new {what} among {options.routes:,} HTTPRoutes",
             f"{summarize(times)}; {verdict(statistics.median(times), bar)}")
    # A route that does not exist yet answers 404.
    failed = count_failed(statuses) + count_failed(probes) - probes[404]
    show("failed requests meanwhile", f"{failed} of {statuses.total() + probes.total():,}")
    check(not failed, f"requests have failed: {statuses} for old routes, {probes} for changed ones")


def failover(options, server):
    nodes, first_writes = start_cluster(), server.count_writes()
    publish_routes(server, nodes[0], "failover", options.routes)
    until(lambda: server.count_writes() - first_writes >= options.routes)
    leader = find_leader(nodes)
    survivor = next(node for node in nodes if node is not leader)
    revision_before, writes_before = revision(leader), server.count_writes()
    leader.stop()
    time.sleep(options.quiet_seconds)
    revisions, writes = revision(survivor) - revision_before, server.count_writes() - writes_before
    show(f"writes to the API server to publish {options.routes:,} HTTPRoutes", f"{writes_before - first_writes:,}")
    show(f"in {options.quiet_seconds} s after the leader is killed", f"{revisions} revisions, {writes} writes")
    check(not revisions and not writes, "the new leader has changed something")
    # A controller that does not run would change nothing either.
    put_service(server.api, "failover/new")
    put_route(server.api, "failover/new")
    until(lambda: post(survivor.client(), "/failover/new") == 200)


class Churn:
    """A node with its own namespace, and a route and an EndpointSlice for each upstream."""

    def __init__(self, server, namespace, upstreams, targets):
        self.node, self.api, self.service = start_node(), server.api, f"{namespace}/s0"
        names = [f"s{n}" for n in range(upstreams)]
        self.stable = [next(addresses) for _ in range(targets - 1)]
        server.add_registry(self.node, namespace)
        server.for_each(lambda api, name: api.put_endpoints(
            f"{namespace}/{name}", [next(addresses) for _ in range(targets)], {"http": ECHO_PORT}), names)
        self.node.apply(
            upstreams={name: {"targets": [{"registry": "prod", "service": f"{namespace}/{name}"}]} for name in names},
            routes={name: route(f"/{name}", upstream=name) for name in names})
        client = self.node.client()
        until(lambda: all(post(client, f"/{name}") == 200 for name in names))

    def change(self):
        """Replaces one endpoint."""
        self.newest = next(addresses)
        self.api.put_endpoints(self.service, [*self.stable, self.newest], {"http": ECHO_PORT})

    def wait_until_followed(self):
        time_until_followed([self.node.client()], "/s0", collections.Counter(), self.newest)


def churn(options, server):
    sites = [Churn(server, "few", FEW_UPSTREAMS, options.targets),
             Churn(server, "many", options.upstreams, options.targets)]
    time.sleep(size(2 * STORED_AFTER_S, 0))
    before, start = [site.node.cpu_us() for site in sites], time.monotonic()
    # The nodes take turns, so that other load on the machine affects both. The changes never catch up
    # after a slow one, because a node would merge them.
    for _ in range(options.changes):
        next_at = time.monotonic() + options.change_interval / 1000
        for site in sites:
            site.change()
        time.sleep(max(0, next_at - time.monotonic()))
    for site in sites:
        site.wait_until_followed()
    time.sleep(size(STORED_AFTER_S, 0))
    few_ms, many_ms = ((site.node.cpu_us() - old) / 1000 for site, old in zip(sites, before))
    print_heading(f"CPU time in {time.monotonic() - start:.0f} s", f"{FEW_UPSTREAMS} upstreams",
                  f"{options.upstreams:,} upstreams", "ratio")
    print_row(f"{options.changes:,} changes of one EndpointSlice", f"{few_ms:,.0f} ms", f"{many_ms:,.0f} ms",
              f"{many_ms / few_ms:.2f}, {verdict(many_ms / few_ms, CHURN_BAR)}")


PARTS = [deploys, cold_start, propagation, failover, churn]
