"""Three nodes with faults for two hours: failed requests, lost changes, and the growth of resources.

Clients use a policy of each family on every node, with HTTP/1.1 and HTTP/2. The run has rounds of about
two minutes, but at least four rounds. Each has a change with a guard, a restart of node 3, a partition,
and then changes without a guard. Nodes 1 and 2 never restart, so only they are measured.

The run fails if a request fails outside a restart of its node, if a guard decides wrongly, or if a
linearizable read misses an acknowledged change. A run of at least two hours first fills the audit log.
It also fails if a resource grows from the second quarter to the last. In a shorter run, the nodes are
still warming up.

The changes without a guard edit routes, policies and keys. Some parts of the memory grow up to a
limit (docs/inside/performance.md#what-a-node-holds-in-memory). That is why the audit log is filled,
and why one route always fails.
"""
import collections
import contextlib
import hmac
import itertools
import json
import os
import signal
import statistics
import subprocess
import time
import traceback

from cases.ext_proc import Processor
from cases.features import ORDER, OTHER_POLICIES, POLICIES, SCHEMA, limit
from cases.waf import SAMPLE_CRS
from harness import lan, sizes
from harness.backends import start_origin
from harness.client import Client
from harness.nodes import WAIT, Node, find_leader, form_cluster, route
from harness.processes import Failure, Process, check, enter, free_port, repeating, until
from harness.report import print_heading, print_row, show, time_ms
from harness.sizes import add_size

# For each resource: the summary of a quarter's samples, and the limit that the second quarter sets for the last.
RESOURCES = {
    "mean memory, MB": (statistics.mean, lambda second: second * 1.05),
    "mean descriptors": (statistics.mean, lambda second: second * 1.05),
    # The Raft log grows and shrinks by segments of 16 MiB.
    "peak disk, MiB": (max, lambda second: second + 16),
    # Other load on the machine also slows down the origin.
    "median latency, % of the origin's": (statistics.median, lambda second: second * 1.10),
}
FULL_RUN_S = 7200
ROUND_S = 120
PARTITION_S = 6
# More than a node keeps: 10,000 audit records, besides those of the 1,000 changes that can be undone.
AUDIT_RECORDS = 12_000
# About 3 MB per minute, so that the Raft log is purged several times in each quarter.
BALLAST_BYTES = 60_000
# Not a divisor of a second, so that samples fall on all phases of the batches of requests.
SAMPLE_INTERVAL_S = 0.173
FAILURES_SHOWN = 20
WEBHOOK_SECRET = "the secret of the soak"

# Each of these policies gets a route at /NAME. The first ones get GET requests, and the others POST.
GET_POLICIES = {name: POLICIES[name] for name in ("key", "jwt", "edit")} | {
    "rate": {"type": "rate-limit", "by": "address", "limit": limit()},
    "quota": {"type": "quota", "by": "address", "limit": limit("month")},
    "concurrency": {"type": "concurrency", "by": "address", "limit": 10**6},
    "cache": {"type": "cache", "ttl": {"200": "2s"}, "public": True},
    "compress": {"type": "compress", "min_size": "100B"},
    "cors": {"type": "cors", "origins": ["https://shop.test"]},
    "processor": {"type": "ext-proc", "upstream": "processor", "timeout": "30s"},
}
POST_POLICIES = {name: POLICIES[name] for name in ("validate", "waf")} | {
    "crs": {"type": "waf", "rules": "crs", "shadow": False},
    "signature": {"type": "signature", "format": "github", "secrets": ["hook"]},
}
GET_ROUTES = [*GET_POLICIES, "compose", "changed", "harmed", "gone"]
# The status of the route `gone`. A node keeps 16 MiB of failed requests, and this route fills them in the first
# quarter. The harmful changes alone would need five hours, which looks like a leak.
GONE_STATUS = 410
# The harmful change lets the route `harmed` answer with this status. Nothing else causes it.
HARM_STATUS = 555
# The URL's scheme, and the version of HTTP as curl reports it.
PROTOCOLS = [("http", "1.1"), ("https", "1.1"), ("https", "2")]
# curl does not buffer stderr, so no line is lost when it is stopped.
CURL_REPORT = "%{stderr}%{exitcode} %{http_code} %{http_version} %{url_effective} %{errormsg}\n"


def add_options(parser):
    add_size(parser, "--seconds", FULL_RUN_S, 0, "duration; four rounds need about 120")
    add_size(parser, "--rate", 1500, 1, "requests per second on short connections, for all nodes together")
    parser.add_argument("--crs", default=SAMPLE_CRS, metavar="FOLDER",
                        help="a release of the OWASP Core Rule Set (default: a small sample)")


class Errors:
    """Counts exceptions. They fail the run at its end, so that one of them does not cost hours of results."""

    def __init__(self):
        self.count = 0

    def attempt(self, action, *arguments):
        """Returns the result of the action, or None if it raises an exception."""
        try:
            return action(*arguments)
        except Exception:
            self.count += 1
            if self.count <= FAILURES_SHOWN:
                print(f"{time.strftime('%T')} {traceback.format_exc()}", end="", flush=True)
            return None


def start_nodes(machines):
    nodes = []
    for machine in machines:
        tls_port = free_port()
        node = Node("--proxy-tls", f"{machine.address}:{tls_port}", host=machine, proxy_ip=machine.address)
        node.ports = {"http": node.port, "https": tls_port}
        # Is odd during a restart.
        node.phase = 0
        nodes.append(node)
    form_cluster(nodes)
    return nodes


def fetch(node, *request):
    return Client(node.port, ip=node.host.address).fetch(*request)


def configure(node, origin, crs):
    """Applies the config. Returns the headers with which a request passes all policies."""
    node.set_certificate()
    node.gwctl("rule-set", "set", "crs", "-f", crs)
    node.put("secrets/hook", {"value": WEBHOOK_SECRET})
    node.put("schemas/order", {"files": {"order.json": json.dumps(SCHEMA)}})
    policies = GET_POLICIES | POST_POLICIES
    routes = {name: route(f"/{name}", policies=[name], upstream="origin") for name in policies}
    routes |= {name: route(f"/{name}", upstream="origin") for name in ("changed", "harmed")}
    routes["gone"] = route("/gone", respond={"status": GONE_STATUS})
    routes["compose"] = route("/compose", compose={"steps": {n: {"upstream": "origin", "path": "/"} for n in "ab"}})
    ports = {"origin": origin.port, "processor": Processor(lan.BRIDGE_IP).port}
    upstreams = {name: {"targets": [{"address": f"{lan.BRIDGE_IP}:{port}"}]} for name, port in ports.items()}
    upstreams["processor"]["protocol"] = "http2"
    node.apply(upstreams=upstreams, policies=policies | {"tokens": OTHER_POLICIES["tokens"]}, routes=routes,
               consumers={"c": {}})
    key = node.issue_key("c")["key"]
    form = f"grant_type=client_credentials&client_id=c&client_secret={key}"
    token = json.loads(until(lambda: fetch(node, "/.auth/tokens/token", {"host": "issuer.test"}, form)))
    signature = hmac.new(WEBHOOK_SECRET.encode(), ORDER.encode(), "sha256").hexdigest()
    return {"x-api-key": key, "authorization": f"Bearer {token['access_token']}", "origin": "https://shop.test",
            "x-hub-signature-256": f"sha256={signature}", "content-type": "application/json"}


class Traffic:
    """The requests of one protocol to one node. Unlike wrk and h2load, curl reports each response."""

    def __init__(self, node, scheme, version, headers):
        self.node, self.version, self.headers = node, version, headers
        self.url = f"{scheme}://{node.host.address}:{node.ports[scheme]}"
        self.counts, self.lasting, self.counted_lines = collections.Counter(), None, 0

    def _arguments(self, names, times):
        # curl counts through the range, and removes it from the path together with the dots.
        url = f"{self.url}/[1-{times}]/../{{{','.join(names)}}}"
        headers = [word for name, value in self.headers.items() for word in ("--header", f"{name}: {value}")]
        return ["--silent", "--no-progress-meter", "--insecure", "--compressed", "--noproxy", "*", "--max-time", "30",
                f"--http{self.version}", "--write-out", CURL_REPORT, *headers, url]

    def _count(self, lines, is_excused=False):
        for line in lines:
            code, status, version, url = line.split()[:4]
            usual_status = str(GONE_STATUS) if url.endswith("/gone") else "200"
            is_harmed = status == str(HARM_STATUS) and url.endswith("/harmed")
            self.counts["sent"] += 1
            if (code, version) == ("0", self.version) and (status == usual_status or is_harmed):
                continue
            self.counts["excused" if is_excused else "failed"] += 1
            if not is_excused and self.counts["failed"] <= FAILURES_SHOWN:
                print(f"{time.strftime('%T')} failed (code of curl, status, version): {line.strip()}", flush=True)

    def send_batch(self, times):
        """Sends `times` requests to each route, four at a time, on new connections."""
        phase = self.node.phase
        command = ["curl", "--parallel", "--parallel-max", "4", *self._arguments(GET_ROUTES, times),
                   "--next", "--data-binary", ORDER, *self._arguments(POST_POLICIES, times)]
        done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        lines = done.stderr.splitlines()
        check(len(lines) == times * (len(GET_ROUTES) + len(POST_POLICIES)), f"curl has failed: {lines[-3:]}")
        self._count(lines, is_excused=phase % 2 == 1 or phase != self.node.phase)

    def start_lasting(self):
        """Sends GET requests on one connection, for as long as the node keeps it open."""
        self.lasting = Process("curl", "--rate", "10/s", *self._arguments(GET_ROUTES, 10**8),
                               stdout=subprocess.DEVNULL)

    def count_lasting(self):
        """Counts the responses on that connection since the last call."""
        # The last line is empty or incomplete.
        lines = self.lasting.log.read_text().split("\n")[self.counted_lines:-1]
        self.counted_lines += len(lines)
        self._count(lines)
        check(self.lasting.popen.poll() is None, "curl has ended early")


class Register:
    """A route that is written and read during a partition. `chaos histories` checks concurrent clients."""

    def __init__(self, nodes):
        self.acknowledged, self.unknown, self.wrong_reads = None, set(), 0
        until(lambda: self.write(nodes[0]))

    def write(self, node):
        """Returns True if the write is acknowledged. Otherwise it may still happen at any time."""
        value = str(time.monotonic_ns())
        try:
            node.call("PUT", "/v1/routes/register?timeout=500ms",
                      route("/register", respond={"status": 200, "body": value}))
        except Failure:
            self.unknown.add(value)
            return False
        self.acknowledged = value
        return True

    def read(self, node):
        stored = node.call("GET", "/v1/routes/register?consistency=linearizable&timeout=500ms")
        value = stored["spec"]["respond"]["body"]
        if value != self.acknowledged and value not in self.unknown:
            self.wrong_reads += 1
            print(f"{time.strftime('%T')} read {value} after {self.acknowledged} was acknowledged", flush=True)
        return value


class Operator:
    """Changes the config, restarts the last node, and cuts links. `done` counts what has happened."""

    def __init__(self, nodes):
        self.nodes, self.done, self.numbers = nodes, collections.Counter(), itertools.count()

    def count(self, prefix):
        return sum(count for what, count in self.done.items() if what.startswith(prefix))

    def _changed_route(self):
        headers = {"headers": {"set": {"x-change": str(next(self.numbers))}}}
        return route("/changed", upstream="origin", policies=["rate"], request=headers)

    def change(self):
        """Replaces a route and a policy, and adds and removes others, so that the config does not grow."""
        number = next(self.numbers)
        node, name = self.nodes[number % 3], f"brief-{number}"
        rate = GET_POLICIES["rate"] | {"limit": {"requests": 10**9 - number, "per": "1m"}}
        node.apply(policies={"rate": rate, name: GET_POLICIES["rate"]},
                   routes={"changed": self._changed_route(), name: route(f"/{name}", policies=[name])})
        fetch(node, f"/{name}")
        for path in f"routes/{name}", f"policies/{name}", f"keys/{node.issue_key('c')['id']}":
            node.call("DELETE", f"/v1/{path}?{WAIT}")
        # Unlike a route, a secret leaves no old versions in memory, which would hide a leak.
        node.put("secrets/ballast", {"value": os.urandom(BALLAST_BYTES // 2).hex()})
        self.done["changes"] += 6

    def fill_audit_log(self):
        while self.done["changes"] < AUDIT_RECORDS:
            self.change()

    def guard(self, kind, routes, duration):
        """Makes a change with a guard, and returns the verdict."""
        node = self.nodes[0]
        revision = node.apply(f"{WAIT}&guard={duration}", routes=routes)

        def ended():
            time.sleep(0.25)
            return node.call("GET", f"/v1/history/{revision}").get("guard")

        guard = until(ended, 120)
        verdict = guard["verdict"]
        if verdict not in ("passed", "reverted"):
            print(f"{time.strftime('%T')} the guard of a {kind} change: {guard}", flush=True)
        self.done[f"{kind} changes with a guard: {verdict}"] += 1
        return verdict

    def guard_harmless(self):
        if self.guard("harmless", {"changed": self._changed_route()}, "10s") != "passed":
            self.done["wrong verdicts"] += 1

    def guard_harmful(self):
        if self.guard("harmful", {"harmed": route("/harmed", respond={"status": HARM_STATUS})}, "60s") != "reverted":
            self.done["wrong verdicts"] += 1
            self.nodes[0].apply(routes={"harmed": route("/harmed", upstream="origin")})

    def restart(self, round_number):
        """Takes turns with SIGTERM and SIGKILL, each as the leader and as a follower."""
        node, number = self.nodes[-1], (signal.SIGTERM, signal.SIGKILL)[round_number % 2]
        if round_number % 4 < 2 and find_leader(self.nodes) is not node:
            ids = {member["address"]: member["id"] for member in node.call("GET", "/v1/cluster")["members"]}
            # On a busy machine, another node can win the election.
            until(lambda: node.call("POST", "/v1/cluster/transfer", {"to": ids[node.peer_address]}))
        role = "leader" if find_leader(self.nodes) is node else "follower"
        node.phase += 1
        node.stop(number)
        node.start()
        until(lambda: node.call("GET", "/readyz"))
        node.phase += 1
        # The restart is over when the cluster accepts changes again.
        until(lambda: self.nodes[0].apply(routes={"changed": self._changed_route()}))
        self.done[f"restarts of the {role} after {number.name}"] += 1

    def partition(self, round_number):
        """Takes turns with three kinds of partitions, each for the leader and for a follower."""
        leader = find_leader(self.nodes)
        role, node = ("follower", self.nodes[self.nodes.index(leader) - 1]) if round_number % 2 else ("leader", leader)
        incoming = [(other.host, node.host) for other in self.nodes if other is not node]
        outgoing = [link[::-1] for link in incoming]
        kinds = [("all links", incoming + outgoing), ("incoming links", incoming),
                 ("one link", incoming[:1] + outgoing[:1])]
        kind, links = kinds[round_number % 3]
        register = Register(self.nodes)
        with contextlib.ExitStack() as stack:
            for sender, receiver in links:
                stack.enter_context(sender.cut_to(receiver))
            end, writers = time.monotonic() + PARTITION_S, itertools.cycle(self.nodes)
            while time.monotonic() < end:
                register.write(next(writers))
                for reader in self.nodes:
                    with contextlib.suppress(Failure):
                        register.read(reader)
        for each in self.nodes:
            until(lambda: register.read(each))
            until(lambda: register.write(each))
        find_leader(self.nodes)
        self.done["wrong reads"] += register.wrong_reads
        self.done[f"partitions of the {role}: {kind}"] += 1

    def run_round(self, number, end, errors):
        errors.attempt((self.guard_harmless, self.guard_harmful)[number % 2])
        errors.attempt(self.restart, number)
        errors.attempt(self.partition, number)
        errors.attempt(self.change)
        while time.monotonic() + 1 < end:
            time.sleep(1)
            errors.attempt(self.change)


def measure(node, origin):
    """Returns a sample of each of `RESOURCES`."""
    descriptors, disk_bytes = len(os.listdir(f"/proc/{node.pid}/fd")), 0
    for folder, _, names in os.walk(node.data):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                disk_bytes += os.path.getsize(f"{folder}/{name}")
    latency = time_ms(fetch, node, "/changed") / time_ms(origin.client().fetch)
    # The kernel may reclaim the pages of the binary, which would hide a leak in the resident size.
    return node.memory_mb("RssAnon"), descriptors, disk_bytes / 2**20, latency * 100


def describe(samples):
    """Returns a text with the summary of each of `RESOURCES`, for each steady node."""
    texts = []
    for node_samples in zip(*samples):
        figures = [summarize(values) for (summarize, _), values in zip(RESOURCES.values(), zip(*node_samples))]
        texts.append("{:.1f} MB, {:.1f} descriptors, disk {:.0f} MiB, latency {:.0f}%".format(*figures))
    return "; ".join(texts)


def print_growth(samples):
    """`samples` has the measurements of all steady nodes, at equal intervals.

    Returns the names of the resources that have grown, and the largest ratio of the memory.
    """
    print_heading("resource", "second quarter", "last quarter", "ratio", "limit", "within the limit")
    quarter, grown, ratios = len(samples) // 4, [], collections.defaultdict(list)
    for number, node_samples in enumerate(zip(*samples), 1):
        for (name, (summarize, to_limit)), values in zip(RESOURCES.items(), zip(*node_samples)):
            second, last = summarize(values[quarter:2 * quarter]), summarize(values[-quarter:])
            is_within = last <= to_limit(second)
            print_row(f"node {number}: {name}", f"{second:.1f}", f"{last:.1f}", f"{last / second:.3f}",
                      f"{to_limit(second):.1f}", "yes" if is_within else "NO")
            ratios[name].append(last / second)
            if not is_within:
                grown.append(f"node {number}: {name}")
    return grown, max(ratios["mean memory, MB"])


def total(traffic, name):
    return sum(each.counts[name] for each in traffic)


def soak(options):
    if sizes.is_smoke:
        print("Skipped all parts: the shortest soak takes two minutes.")
        return
    lan.enter_namespace(options)
    nodes = start_nodes(enter(lan.network()))
    origin = start_origin(ORDER, "application/json", proxy_ip="0.0.0.0")
    headers, steady, operator = configure(nodes[0], origin, options.crs), nodes[:-1], Operator(nodes)
    is_full_run = options.seconds >= FULL_RUN_S
    if is_full_run:
        show("filling the audit log", f"{time_ms(operator.fill_audit_log) / 1000:,.0f} s")

    traffic = [Traffic(node, *protocol, headers) for node in nodes for protocol in PROTOCOLS]
    lasting = [each for each in traffic if each.node in steady]
    times = max(1, round(options.rate / len(traffic) / (len(GET_ROUTES) + len(POST_POLICIES))))
    rounds, errors = max(4, options.seconds // ROUND_S), Errors()
    with contextlib.ExitStack() as stack:
        for each in lasting:
            each.start_lasting()
        for each in traffic:
            stack.enter_context(repeating(lambda each=each: errors.attempt(each.send_batch, times), 1))
        # A guard needs 100 requests to a route from before the change, or it ends undecided.
        time.sleep(5)
        until(lambda: total(traffic, "sent") >= 200 * (len(GET_ROUTES) + len(POST_POLICIES)))
        start = time.monotonic()
        samples = []
        stack.enter_context(repeating(
            lambda: errors.attempt(lambda: samples.append([measure(node, origin) for node in steady])),
            SAMPLE_INTERVAL_S))
        for number in range(rounds):
            first_sample = max(0, len(samples) - 1)
            operator.run_round(number, end := start + options.seconds * (number + 1) / rounds, errors)
            time.sleep(max(0, end - time.monotonic()))
            for each in lasting:
                errors.attempt(each.count_lasting)
            print(f"{time.monotonic() - start:5.0f} s: {total(traffic, 'sent'):,} requests, "
                  f"{total(traffic, 'failed')} failed, {errors.count} errors; {describe(samples[first_sample:])}",
                  flush=True)

    duration = f"{time.monotonic() - start:,.0f} s"
    print()
    show("duration", duration)
    for version in "1.1", "2":
        show(f"requests with HTTP/{version}", f"{total([e for e in traffic if e.version == version], 'sent'):,}")
    for what, count in sorted(operator.done.items()):
        show(what, f"{count:,}")
    show("failed requests to the node that restarts, during its restarts", f"{total(traffic, 'excused'):,}")
    show("all other failed requests", f"{total(traffic, 'failed'):,}")
    grown, memory_ratio = print_growth(samples)

    checks = {
        "a step has raised an exception": errors.count,
        "requests have failed": total(traffic, "failed"),
        "a guard has decided wrongly": operator.done["wrong verdicts"],
        "a read has missed an acknowledged change": operator.done["wrong reads"],
        f"a resource has grown ({'; '.join(grown)})": is_full_run and grown,
    }
    faults = "; ".join(fault for fault, has_happened in checks.items() if has_happened)
    print(f"\n{duration}, {total(traffic, 'sent'):,} requests, {total(traffic, 'failed'):,} failed, "
          f"{operator.count('restarts')} restarts, {operator.count('partitions')} partitions, "
          f"largest memory ratio {memory_ratio:.3f}" + (f"; FAILED: {faults}" if faults else ""), flush=True)
    check(not faults, faults)


PARTS = [soak]
