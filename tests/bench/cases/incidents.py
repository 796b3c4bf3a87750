"""Time until `gwctl doctor` names the true cause of an incident, and errors after a backend moves.

Each incident has its own cluster of three nodes. Four routes get 10 requests per second each, and a
scanner requests unknown paths and sends invented tokens. An unrelated route is changed just before
and just after the fault. A cause counts as named when it is the first problem of the list. Of two
simultaneous causes, each must be one of the first two problems. Use an idle machine: a row does not
count if many requests are harmed before the fault.
"""
import asyncio
import concurrent.futures
import contextlib
import datetime
import http.client
import itertools
import json
import random
import re
import socket
import ssl
import time

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness.backends import Backend, start_name_server
from harness.client import AS_JSON
from harness.nodes import ONE_WORKER, Node, find_leader, form_cluster, route, upstream
from harness.processes import check, enter, free_port, repeating, scope, temporary_file, until
from harness.report import print_heading, print_row, show
from harness.sizes import add_size, size

ROUTES = "shop", "orders", "pay", "account"
# The problems are watched for this long, and for twice as long if the cause is not named by then.
WATCH_S = size(30, 1)
# A request that takes longer counts as harmed.
SLOW_S = 1
# With the default, a low limit of open files would be a problem.
NODE_OPTIONS = *ONE_WORKER, "--connections-max", "1000"
PEM = serialization.Encoding.PEM


def add_options(parser):
    add_size(parser, "--baseline", 35, 1, "seconds of healthy traffic before an incident")
    add_size(parser, "--clusters", 4, 1, "clusters that run side by side")
    add_size(parser, "--moves", 3, 1, "moves of the backend")
    parser.add_argument("--incident", action="append", choices=[incident.__name__ for incident in INCIDENTS],
                        help="cause only this incident; may be repeated")


def create_certificate(name, days, ca_key, key):
    """Returns a certificate in PEM that expires after `days`. The name of the CA is `ca`."""
    now, day = datetime.datetime.now(datetime.timezone.utc), datetime.timedelta(days=1)
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={one}") for one in (name, "ca"))
    names = x509.SubjectAlternativeName([x509.DNSName(name)])
    extension = x509.BasicConstraints(True, None) if key is ca_key else names
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + days * day)
    return builder.add_extension(extension, False).sign(ca_key, hashes.SHA256()).public_bytes(PEM)


class Site:
    """A cluster with its backends, name server, identity provider and clients."""

    def __init__(self):
        self.records = {f"{name}.test": "127.0.0.1" for name in ("shop", "orders-1", "orders-2")}
        start_name_server(lambda name: self.records.get(name.lower()), port := free_port())
        self.ca_key, self.tls = ec.generate_private_key(ec.SECP256R1()), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        # A resumed session would not show the certificate.
        self.tls.num_tickets = 0
        self.set_certificate(days=90)
        self.delays_s, self.results, self.releases = {}, [], itertools.count()
        self.shop, *self.orders = (Backend(self.respond, ("127.0.0.1", free_port())) for _ in range(3))
        self.pay, self.provider = Backend(self.respond, ("127.0.0.1", free_port()), self.tls), Backend(self.introspect)
        self.nodes = [Node(*NODE_OPTIONS, f"--name=gw-{n}", f"--dns-servers=127.0.0.1:{port}") for n in (1, 2, 3)]
        form_cluster(self.nodes)
        self.configure()

    def configure(self):
        node, issuer = self.nodes[0], f"http://127.0.0.1:{self.provider.port}"
        ca = create_certificate("ca", 365, self.ca_key, self.ca_key).decode()
        node.gwctl("secret", "set", "idp", input="the secret of the client")
        node.apply(
            upstreams={
                "shop": {"targets": [{"address": f"shop.test:{self.shop.port}"}]},
                "orders": {"targets": [{"address": f"orders-{n}.test:{self.orders[n - 1].port}"} for n in (1, 2)]},
                "pay": upstream(self.pay.port) | {"tls": {"sni": "pay.test", "ca": ca}}},
            policies={
                "keys": {"type": "api-key"},
                "limit": {"type": "rate-limit", "by": "route", "limit": {"requests": 200, "per": "1s"}},
                "users": {"type": "introspect", "issuer": issuer, "audience": ["shop"],
                          "client": {"id": "gateway", "secret": "idp"}}},
            routes={"shop": route("/shop", upstream="shop"), "pay": route("/pay", upstream="pay"),
                    "orders": route("/orders", upstream="orders", policies=["limit"]),
                    "account": route("/account", upstream="shop", policies=["users"])})

    def set_certificate(self, days):
        key = ec.generate_private_key(ec.SECP256R1())
        private = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        chain = create_certificate("pay.test", days, self.ca_key, key)
        self.tls.load_cert_chain(temporary_file("pay.pem", chain + private))

    async def respond(self, request):
        """Takes about 20 ms, has a steady share of 404, and closes a connection now and then."""
        await asyncio.sleep(self.delays_s.get(request.path, 0.02) * random.lognormvariate(0, 0.4))
        status = 500 if "x-api-version" in request.headers else 404 if random.random() < 0.02 else 200
        return status, {"connection": "close"} if random.random() < 0.05 else {}, b"{}"

    async def introspect(self, request):
        issuer = f"http://{request.headers['host']}"
        discovery = {"issuer": issuer, "introspection_endpoint": f"{issuer}/introspect"}
        answer = {"active": b"token=user" in request.body, "sub": "user", "aud": "shop"} if request.body else discovery
        return 200, AS_JSON, json.dumps(answer).encode()

    def send(self, path, token):
        """Sends a request to a random node that is up, as a load balancer does. Returns True if it is harmed."""
        start = time.monotonic()
        try:
            with contextlib.closing(random.choice(self.nodes).client()) as client:
                response = client.send_request(path, {"authorization": f"Bearer {token}"} if path == "/account" else {})
        except (OSError, http.client.HTTPException):
            return True
        is_expected = response.status in (200, 404) and response.body == b"{}"
        return not is_expected or time.monotonic() > start + SLOW_S

    @contextlib.contextmanager
    def traffic(self):
        """Sends requests without waiting for responses. `results` gets the time and the future of each."""
        def send_round():
            # A user stays for 5 s, and two new ones come each second.
            token = f"user-{int(time.monotonic() * 2) + random.randrange(10)}"
            self.results += [(time.monotonic(), pool.submit(self.send, f"/{name}", token)) for name in ROUTES]
            # The scanner comes and goes.
            if time.monotonic() % 11 < 6:
                pool.submit(self.send, random.choice(["/.env", "/wp-login.php", "/account"]), random.random())

        with concurrent.futures.ThreadPoolExecutor(500) as pool, repeating(send_round, 0.1):
            yield

    def harmed(self, start):
        """Returns the send times of the harmed requests since `start`."""
        return [at for at, result in self.results if at >= start and result.done() and result.result()]

    def gwctl(self, line, **options):
        return json.loads(self.nodes[0].gwctl(*line.split(), "-o", "json", **options).stdout)

    def problems(self):
        return self.gwctl("doctor", statuses=(0, 8))["problems"]

    def change(self, line):
        """Makes a bad change, and returns it as a cause."""
        return [{"revision": self.gwctl(line)["revision"]}]

    def change_harmlessly(self):
        # A change can fail during an election.
        until(lambda: self.gwctl(f"route set shop --set request.headers.set.x-release=r{next(self.releases)}"))


# An incident breaks a site, and returns its causes. A cause has the fields of the problem that names
# it: a revision, or else regular expressions.

def change_5xx(site):
    return site.change("route set orders --set request.headers.set.x-api-version=v3")


def change_401(site):
    return site.change("route set orders --add policies=keys")


def change_404(site):
    return site.change("route set orders --path /order")


def change_429(site):
    return site.change("policy set limit --set limit.requests=2")


def dead_targets(site):
    for backend in site.orders:
        backend.stop()
    return [{"problem": "TargetsOut", "subject": "^orders$"}]


def slow_targets(site):
    site.delays_s["/orders"] = 2
    return [{"what": "targets of upstream orders are slow"}]


def moved_target(site):
    """The config still has the old IP address, which drops packets. A full backlog does the same."""
    site.pay.stop()
    address = enter(socket.create_server(("127.0.0.1", site.pay.port), backlog=0)).getsockname()
    filler = enter(socket.socket())
    filler.setblocking(False)
    filler.connect_ex(address)
    return [{"problem": "TargetsOut", "subject": "^pay$"}]


def dns_down(site):
    site.records = {}
    return [{"problem": "NameUnresolved", "what": "name server fails"}]


def provider_down(site):
    site.provider.stop()
    return [{"problem": "ProviderDown"}]


def node_down(site):
    leader = find_leader(site.nodes)
    name = f"gw-{site.nodes.index(leader) + 1}"
    site.nodes = [node for node in site.nodes if node is not leader]
    leader.stop()
    return [{"problem": "NodeDown", "what": name}]


def expired_certificate(site):
    site.set_certificate(days=0)
    return [{"subject": "^pay$", "what": "expired"}]


def change_and_outage(site):
    site.pay.stop()
    return change_401(site) + [{"problem": "TargetsOut", "subject": "^pay$"}]


INCIDENTS = [change_5xx, change_401, change_404, change_429, dead_targets, slow_targets, moved_target,
             dns_down, provider_down, node_down, expired_certificate, change_and_outage]


def names(problem, cause):
    patterns = ((field, pattern) for field, pattern in cause.items() if field != "revision")
    return ("ended_ms" not in problem and problem.get("revision") == cause.get("revision")
            and all(re.search(pattern, problem.get(field, "")) for field, pattern in patterns))


def watch(site, incident, baseline_s):
    """Causes an incident. Returns the seconds until it is named, its row, and a log of the first problems."""
    with site.traffic():
        time.sleep(baseline_s)
        alarms, harmed_before = site.problems(), len(site.harmed(0))
        site.change_harmlessly()
        start = time.monotonic()
        causes = incident(site)
        site.change_harmlessly()
        named_s, stays, blamed, log = None, True, set(), {}
        while time.monotonic() < start + WATCH_S * (1 if named_s else 2):
            problems, now_s = site.problems(), time.monotonic() - start
            first = problems[:len(causes)]
            if all(any(names(problem, cause) for problem in first) for cause in causes):
                named_s = named_s or now_s
            elif named_s:
                stays = False
            blamed |= {int(number) for number in re.findall(r'(?:revision|revert)"?:? (\d+)', json.dumps(problems))}
            text = " AND ".join(f"{problem['problem']}: {problem['what']}" for problem in first) or "no problem"
            log.setdefault(re.sub(r"[\d.]+ %", "", text), f"{now_s:5.1f} s  {text}")
            time.sleep(1)
    wrong = sorted(blamed - {cause.get("revision") for cause in causes})
    row = (f"{named_s:.1f} s" if named_s else "MISSED", ("yes" if stays else "NO") if named_s else "",
           ", ".join(map(str, wrong)) or "none", harmed_before, len(site.harmed(start)))
    return named_s, row, [f" before  {problem['what']}" for problem in alarms] + list(log.values())


def causes(options):
    chosen = [incident for incident in INCIDENTS if incident.__name__ in (options.incident or [])]
    chosen, times_s, logs = chosen or size(INCIDENTS, INCIDENTS[-1:]), [], []
    print_heading("incident", "named after", "stays first", "wrong revisions", "harmed before", "harmed after")
    for first in range(0, len(chosen), options.clusters):
        batch = chosen[first:first + options.clusters]
        with scope(), concurrent.futures.ThreadPoolExecutor(len(batch)) as pool:
            sites = [Site() for _ in batch]
            # The judge works in slices of 3 s, so the time within a slice matters.
            baselines_s = [options.baseline + size(random.uniform(0, 3), 0) for _ in batch]
            for incident, (named_s, row, log) in zip(batch, pool.map(watch, sites, batch, baselines_s)):
                print_row(incident.__name__, *row)
                times_s.append(named_s)
                logs += [incident.__name__, *log]
    print("", *logs, "", sep="\n")
    in_time = sum(1 for named_s in times_s if named_s and named_s <= WATCH_S)
    show(f"incidents whose cause is named within {WATCH_S} s", f"{in_time} of {len(chosen)}")


def moved_backend(options):
    """The record gets the new address at the moment when the old address begins to refuse connections."""
    site, quiet_s = Site(), size(6, 1)
    with site.traffic():
        for move in range(1, options.moves + 1):
            time.sleep(size(random.uniform(1, 6), 0))
            address, old = f"127.0.1.{move}", site.shop
            site.shop = Backend(site.respond, (address, old.port))
            site.records["shop.test"], start = address, time.monotonic()
            old.stop()
            while time.monotonic() < (last := max(harmed := site.harmed(start), default=start)) + quiet_s:
                check(last < start + 60, "requests still fail 60 s after the move")
                time.sleep(0.5)
            show("a backend moves, and its DNS record has a TTL of 600 s",
                 f"errors for {last - start:.1f} s, {len(harmed)} requests")


PARTS = [causes, moved_backend]
