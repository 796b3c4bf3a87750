"""Three nodes for two hours: failed requests, and the growth of memory and file descriptors.

Clients use a policy of each family on every node, with HTTP/1.1 and HTTP/2. The run has rounds of about
two minutes, but at least four rounds. Each has a change with a guard, a restart of node 3, and then
changes without a guard. Nodes 1 and 2 never restart, so only they are measured.

The result compares the last quarter of the run with the second. The run fails if a request fails
outside a restart of its node, or if a guard decides wrongly. A run of at least two hours also fails if a
ratio is above its limit. In a shorter run, the nodes are still warming up.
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

from harness import sizes
from harness.backends import start_origin
from harness.nodes import WAIT, Node, find_leader, form_cluster, route, upstream
from harness.processes import Process, check, free_port, repeating, until
from harness.report import print_heading, print_row, show
from harness.sizes import add_size

from .ext_proc import Processor
from .features import ORDER, OTHER_POLICIES, POLICIES, SCHEMA, limit
from .waf import SAMPLE_CRS

GROWTH_MAX = 1.05
FULL_RUN_S = 7200
ROUND_S = 120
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
GET_ROUTES = [*GET_POLICIES, "compose", "changed", "harmed"]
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


def start_nodes():
    nodes = []
    for _ in range(3):
        tls_port = free_port()
        node = Node("--proxy-tls", f"127.0.0.1:{tls_port}")
        node.ports = {"http": node.port, "https": tls_port}
        # Is odd during a restart.
        node.phase = 0
        nodes.append(node)
    form_cluster(nodes)
    return nodes


def configure(node, crs):
    """Applies the config. Returns the headers with which a request passes all policies."""
    node.set_certificate()
    node.gwctl("rule-set", "set", "crs", "-f", crs)
    node.put("secrets/hook", {"value": WEBHOOK_SECRET})
    node.put("schemas/order", {"files": {"order.json": json.dumps(SCHEMA)}})
    policies = GET_POLICIES | POST_POLICIES
    routes = {name: route(f"/{name}", policies=[name], upstream="origin") for name in policies}
    routes |= {name: route(f"/{name}", upstream="origin") for name in ("changed", "harmed")}
    routes["compose"] = route("/compose", compose={"steps": {n: {"upstream": "origin", "path": "/"} for n in "ab"}})
    upstreams = {"origin": upstream(start_origin(ORDER, "application/json").port),
                 "processor": upstream(Processor().port) | {"protocol": "http2"}}
    node.apply(upstreams=upstreams, policies=policies | {"tokens": OTHER_POLICIES["tokens"]}, routes=routes,
               consumers={"c": {}})
    key = node.issue_key("c")["key"]
    form = f"grant_type=client_credentials&client_id=c&client_secret={key}"
    token = json.loads(until(lambda: node.client().fetch("/.auth/tokens/token", {"host": "issuer.test"}, form)))
    signature = hmac.new(WEBHOOK_SECRET.encode(), ORDER.encode(), "sha256").hexdigest()
    return {"x-api-key": key, "authorization": f"Bearer {token['access_token']}", "origin": "https://shop.test",
            "x-hub-signature-256": f"sha256={signature}", "content-type": "application/json"}


class Traffic:
    """The requests of one protocol to one node. Unlike wrk and h2load, curl reports each response."""

    def __init__(self, node, scheme, version, headers):
        self.node, self.version, self.headers = node, version, headers
        self.url = f"{scheme}://127.0.0.1:{node.ports[scheme]}"
        self.counts, self.lasting = collections.Counter(), None

    def _arguments(self, names, times):
        # curl counts through the range, and removes it from the path together with the dots.
        url = f"{self.url}/[1-{times}]/../{{{','.join(names)}}}"
        headers = [word for name, value in self.headers.items() for word in ("--header", f"{name}: {value}")]
        return ["--silent", "--no-progress-meter", "--insecure", "--compressed", "--noproxy", "*", "--max-time", "30",
                f"--http{self.version}", "--write-out", CURL_REPORT, *headers, url]

    def _count(self, lines, is_excused=False):
        for line in lines:
            code, status, version, url = line.split()[:4]
            is_harmed = status == str(HARM_STATUS) and url.endswith("/harmed")
            self.counts["sent"] += 1
            if (code, version) == ("0", self.version) and (status == "200" or is_harmed):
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

    def stop_lasting(self):
        check(self.lasting.popen.poll() is None, "curl has ended early")
        self.lasting.stop()
        # The last line is empty or incomplete.
        self._count(self.lasting.log.read_text().split("\n")[:-1])


class Operator:
    """Changes the config, and restarts the last node. `done` counts what has happened."""

    def __init__(self, nodes):
        self.nodes, self.done, self.numbers = nodes, collections.Counter(), itertools.count()

    def _changed_route(self):
        headers = {"headers": {"set": {"x-change": str(next(self.numbers))}}}
        return route("/changed", upstream="origin", policies=["rate"], request=headers)

    def change(self):
        """Replaces a route and a policy, and adds and removes others, so that the config does not grow."""
        number = next(self.numbers)
        node, name = self.nodes[self.done["changes"] % 3], f"brief-{number}"
        rate = GET_POLICIES["rate"] | {"limit": {"requests": 10**9 - number, "per": "1m"}}
        node.apply(policies={"rate": rate, name: GET_POLICIES["rate"]},
                   routes={"changed": self._changed_route(), name: route(f"/{name}", policies=[name])})
        node.client().fetch(f"/{name}")
        for path in f"routes/{name}", f"policies/{name}", f"keys/{node.issue_key('c')['id']}":
            node.call("DELETE", f"/v1/{path}?{WAIT}")
        self.done["changes"] += 5

    def guard(self, kind, routes, duration):
        """Makes a change with a guard, and returns the verdict."""
        node = self.nodes[0]
        revision = node.apply(f"{WAIT}&guard={duration}", routes=routes)

        def ended():
            time.sleep(0.25)
            return node.call("GET", f"/v1/history/{revision}").get("guard")

        verdict = until(ended, 120)["verdict"]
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
            node.call("POST", "/v1/cluster/transfer", {"to": ids[node.peer_address]})
        role = "leader" if find_leader(self.nodes) is node else "follower"
        node.phase += 1
        node.stop(number)
        node.start()
        until(lambda: node.call("GET", "/readyz"))
        node.phase += 1
        # The restart is over when the cluster accepts changes again.
        until(lambda: self.nodes[0].apply(routes={"changed": self._changed_route()}))
        self.done[f"restarts of the {role} after {number.name}"] += 1

    def run_round(self, number, end):
        (self.guard_harmless, self.guard_harmful)[number % 2]()
        self.restart(number)
        self.change()
        while time.monotonic() + 1 < end:
            time.sleep(1)
            self.change()


def measure(node):
    return {"memory, MB": node.memory_mb(), "descriptors": len(os.listdir(f"/proc/{node.pid}/fd"))}


def print_growth(samples):
    """`samples` has the measurements of all steady nodes, at equal intervals. Returns the highest ratio."""
    print_heading("mean", "second quarter", "last quarter", "ratio", f"at most {GROWTH_MAX}")
    quarter, ratios = len(samples) // 4, []
    for index, usage in enumerate(samples[0]):
        for name in usage:
            second, last = (statistics.mean(sample[index][name] for sample in part)
                            for part in (samples[quarter:2 * quarter], samples[-quarter:]))
            print_row(f"node {index + 1}: {name}", f"{second:.1f}", f"{last:.1f}", f"{last / second:.3f}",
                      "yes" if last <= second * GROWTH_MAX else "NO")
            ratios.append(last / second)
    return max(ratios)


def total(traffic, name):
    return sum(each.counts[name] for each in traffic)


def soak(options):
    if sizes.is_smoke:
        print("Skipped all parts: the shortest soak takes two minutes.")
        return
    nodes = start_nodes()
    headers, steady, operator = configure(nodes[0], options.crs), nodes[:-1], Operator(nodes)
    traffic = [Traffic(node, *protocol, headers) for node in nodes for protocol in PROTOCOLS]
    lasting = [each for each in traffic if each.node in steady]
    times = max(1, round(options.rate / len(traffic) / (len(GET_ROUTES) + len(POST_POLICIES))))
    rounds = max(4, options.seconds // ROUND_S)
    with contextlib.ExitStack() as stack:
        for each in lasting:
            each.start_lasting()
        for each in traffic:
            stack.enter_context(repeating(lambda each=each: each.send_batch(times), 1))
        # A guard needs traffic from before the change.
        time.sleep(5)
        start = time.monotonic()
        samples = stack.enter_context(repeating(lambda: [measure(node) for node in steady], SAMPLE_INTERVAL_S))
        for number in range(rounds):
            operator.run_round(number, end := start + options.seconds * (number + 1) / rounds)
            time.sleep(max(0, end - time.monotonic()))
            usage = ", ".join(f"{each['memory, MB']:.1f} MB, {each['descriptors']} descriptors" for each in samples[-1])
            print(f"{time.monotonic() - start:5.0f} s: {total(traffic, 'failed')} failed; {usage}", flush=True)
    for each in lasting:
        each.stop_lasting()

    print()
    show("duration", f"{time.monotonic() - start:,.0f} s")
    for version in "1.1", "2":
        show(f"requests with HTTP/{version}", f"{total([e for e in traffic if e.version == version], 'sent'):,}")
    for what, count in sorted(operator.done.items()):
        show(what, f"{count:,}")
    show("failed requests to the node that restarts, during its restarts", f"{total(traffic, 'excused'):,}")
    show("all other failed requests", f"{total(traffic, 'failed'):,}")
    growth = print_growth(samples)
    check(not total(traffic, "failed"), "requests have failed")
    check(not operator.done["wrong verdicts"], "a guard has decided wrongly")
    check(options.seconds < FULL_RUN_S or growth <= GROWTH_MAX, "memory or descriptors have grown")


PARTS = [soak]
