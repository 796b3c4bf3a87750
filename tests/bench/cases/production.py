"""CPU, latency and memory of a cluster with keys, limits and logs, compared with nginx.

Three nodes with two workers and without io_uring serve 300 routes over TLS. Each request has 12
headers, and the credential of one of 500 consumers. It passes a rate limit and a monthly quota, and
gets a record in a JSON access log. The rate is far below saturation. Handshakes are not measured.

Two nginx processes on one port stand for each node. They do less: each counts its rate limit alone,
and they have no quota. nginx can't verify a JWT, so it looks the token up in a map, like a key.
The nodes verify the tokens (ES256) during the warm-up, and then find them in their caches.
"""
import contextlib
import itertools
import json
import random
import statistics
import time
from typing import NamedTuple

from harness import sizes
from harness.backends import NGINX_FILES, NGINX_PROXY, run_nginx, start_nginx
from harness.client import Client, encode_request
from harness.load import HANDSHAKES_S, Wrk
from harness.nodes import Node, create_certificate, form_cluster, upstream
from harness.processes import check, free_port, repeating, temporary_path, until
from harness.report import print_heading, print_row
from harness.sizes import add_size, size

NODES = 3
WORKERS = size(2, 1)
ROUTES = size(300, 3)
CONSUMERS = [f"c{number}" for number in range(size(500, 2))]
CONNECTIONS_PER_NODE = 50
LIMIT_PER_S = size(100, 100_000)
# Long enough for each worker to see nearly all credentials.
WARM_UP_S = 10

HOST = "localhost"
BROWSER = {
    "host": HOST,
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0",
    "Accept": "application/json",
    "Accept-Language": "en-GB,en;q=0.5",
    "Accept-Encoding": "gzip, br",
    "Referer": "https://app.example/orders",
    "Origin": "https://app.example",
    "Sec-Fetch-Mode": "cors",
    "Sec-Fetch-Site": "same-site",
    "Priority": "u=4",
    "Cookie": "visit=" + "a" * 200,
}
POLICIES = {
    "key": {"type": "api-key"},
    "tokens": {"type": "token-issuer", "host": "issuer.test", "audience": ["api"], "lifetime": "24h"},
    "jwt": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["api"], "consumer": "claims.sub"},
    "limit": {"type": "rate-limit", "by": "consumer", "limit": {"requests": LIMIT_PER_S, "per": "1s"}},
    "quota": {"type": "quota", "by": "consumer", "limit": {"requests": 10_000_000, "per": "month"}},
}
NGINX_LOG_FORMAT = (
    '{"time":"$time_iso8601","id":"$request_id","client":"$remote_addr","host":"$host",'
    '"request":"$request","status":$status,"bytes":$bytes_sent,"seconds":$request_time,'
    '"consumer":"$consumer","target":"$upstream_addr","agent":"$http_user_agent"}')
# The title and the format of each field of a `Round`.
ROWS = {
    "rate": ("requests per second", ",.0f"),
    "cpu_us": ("CPU per request, µs", ".1f"),
    "median_ms": ("median latency, ms", ".3f"),
    "p99_ms": ("p99 latency, ms", ".3f"),
    "pss_mb": ("memory of a node (PSS), MB", ".1f"),
}


class Round(NamedTuple):
    """The result of a round. Latencies are the medians over the nodes."""
    rate: float
    cpu_us: float
    median_ms: float
    p99_ms: float
    pss_mb: float


class Credentials(NamedTuple):
    """The name of a header, and its value for each consumer."""
    header: str
    by_consumer: dict


def add_options(parser):
    add_size(parser, "--rate", 1_500, 1_500, "requests per second, for all nodes together")
    add_size(parser, "--rounds", 5, 1, "rounds of each comparison")
    add_size(parser, "--seconds", 5, 1, "seconds of each side in a round")


def prepare(_options):
    # PSS divides shared pages among processes, so the origin is no node.
    origin = start_nginx(f"return 200 {'x' * 1024};")
    nodes = [start_logging_node() for _ in range(NODES)]
    form_cluster(nodes)

    first = nodes[0]
    first.set_certificate()
    first.apply(upstreams={"origin": upstream(origin.port)}, policies=POLICIES,
                consumers={name: {} for name in CONSUMERS})
    keys = {name: first.issue_key(name)["key"] for name in CONSUMERS}
    return origin, nodes, Credentials("X-Api-Key", keys)


def start_logging_node():
    tls_port = free_port()
    node = Node("--workers", WORKERS, "--io-uring", "off", "--proxy-tls", f"127.0.0.1:{tls_port}",
                "--access-log", temporary_path("access.log"), "--log-format", "json")
    node.tls_port = tls_port
    return node


def api_route(prefix, authentication):
    return {"hosts": [HOST], "match": [{"path": {"prefix": prefix}}],
            "policies": [authentication, "limit", "quota"], "upstream": "origin"}


def apply_routes(node, authentication):
    node.apply_routes({f"r{n}": api_route(f"/api{n}", authentication) for n in range(ROUTES)})


def start_nginx_worker(origin, credentials, certificate, tls_port):
    chain, key = certificate
    variable = "$http_" + credentials.header.lower().replace("-", "_")
    consumers = "\n".join(f'"{value}" {name};' for name, value in credentials.by_consumer.items())
    bucket_bytes = 4 * max(map(len, credentials.by_consumer.values()))
    locations = "\n".join(f"location /api{n}/ {{ proxy_pass http://origin; }}" for n in range(ROUTES))
    keepalive = "keepalive_requests 1000000000;"
    nginx = run_nginx(f"""
        events {{}}
        http {{ {NGINX_FILES} {NGINX_PROXY} {keepalive}
          proxy_set_header Host $host; proxy_set_header X-Consumer $consumer;
          log_format json escape=json '{NGINX_LOG_FORMAT}';
          map_hash_bucket_size {bucket_bytes}; map {variable} $consumer {{ {consumers} }}
          limit_req_zone $consumer zone=limit:1m rate={LIMIT_PER_S}r/s;
          upstream origin {{ server 127.0.0.1:{origin.port}; keepalive 256; {keepalive} }}
          server {{ listen 127.0.0.1:{tls_port} ssl reuseport;
            ssl_certificate {chain}; ssl_certificate_key {key}; ssl_protocols TLSv1.3;
            access_log access.log json buffer=64k flush=1s;
            limit_req zone=limit burst={LIMIT_PER_S} nodelay;
            if ($consumer = "") {{ return 401; }}
            {locations}
          }}
        }}""")
    nginx.tls_port = tls_port
    return nginx


def create_requests(credentials):
    generator = random.Random(7)
    values = list(credentials.by_consumer.values())
    requests = []
    for _ in range(size(10_000, 10)):
        path = f"/api{generator.randrange(ROUTES)}/orders/{generator.randrange(100_000)}?page=2"
        requests.append(encode_request(path, BROWSER | {credentials.header: generator.choice(values)}))
    return requests


def wait_until_serving(proxy, credentials):
    headers = BROWSER | {credentials.header: credentials.by_consumer[CONSUMERS[0]]}
    proxy.wait_until(lambda: Client(proxy.tls_port, HOST).fetch("/api0/", headers))
    status = Client(proxy.tls_port, HOST).status("/api0/", BROWSER)
    check(status == 401, f"a request without a credential got {status}")


class ClusterLoad:
    """The load for all nodes, or for all nginx processes. Creating it warms them up."""

    def __init__(self, proxies, credentials, rate):
        for proxy in proxies:
            wait_until_serving(proxy, credentials)

        requests = create_requests(credentials)
        delay_ms = round(1000 * NODES * CONNECTIONS_PER_NODE / rate)
        by_port = {proxy.tls_port: proxy for proxy in proxies}
        self.proxies = proxies
        self.loads = [Wrk(proxy, requests, f"https://{HOST}:{port}/", CONNECTIONS_PER_NODE, delay_ms, HANDSHAKES_S)
                      for port, proxy in by_port.items()]
        if not sizes.is_smoke:
            self.run(WARM_UP_S)

    def cpu_us(self):
        return sum(proxy.cpu_us() for proxy in self.proxies)

    def run(self, seconds, background=contextlib.nullcontext()):
        """Measures a `Round` within the context manager `background`."""
        for load in self.loads:
            load.start(HANDSHAKES_S + seconds)
        time.sleep(HANDSHAKES_S)

        cpu_before_us = self.cpu_us()
        with background:
            results = [load.wait().checked() for load in self.loads]
        requests = sum(result.requests for result in results)
        return Round(
            rate=requests / seconds,
            cpu_us=(self.cpu_us() - cpu_before_us) / requests,
            median_ms=statistics.median(result.median_ms for result in results),
            p99_ms=statistics.median(result.p99_ms for result in results),
            pss_mb=sum(proxy.pss_kib() for proxy in self.proxies) * 1024 / 1e6 / NODES)


def compare(options, title, sides):
    """Runs two named functions in turns. Prints the medians, and the ratio of first to second."""
    rounds = {name: [] for name in sides}
    for number in range(options.rounds):
        for name in reversed(sides) if number % 2 else sides:
            rounds[name].append(sides[name](options.seconds))

    print_heading(title, *sides, "ratio", "range of the ratio")
    for field, (label, style) in ROWS.items():
        columns = [[getattr(result, field) for result in results] for results in rounds.values()]
        # In a smoke run, all requests may be over before the CPU time is first read.
        ratios = [first / second if second else float("nan") for first, second in zip(*columns)]
        print_row(label, *(format(statistics.median(values), style) for values in columns),
                  f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}")


def compare_with_nginx(options, title, origin, nodes, credentials):
    certificate = create_certificate()
    ports = [free_port() for _ in range(NODES)]
    workers = [start_nginx_worker(origin, credentials, certificate, port) for port in ports * WORKERS]
    compare(options, title, {"Phalanx": ClusterLoad(nodes, credentials, options.rate).run,
                             "nginx": ClusterLoad(workers, credentials, options.rate).run})


def request_token(node, consumer, key):
    form = f"grant_type=client_credentials&client_id={consumer}&client_secret={key}"
    body = until(lambda: node.client().fetch("/.auth/tokens/token", {"host": "issuer.test"}, form))
    return json.loads(body)["access_token"]


def api_keys(options, origin, nodes, keys):
    apply_routes(nodes[0], "key")
    compare_with_nginx(options, "API keys", origin, nodes, keys)


def jwt(options, origin, nodes, keys):
    apply_routes(nodes[0], "jwt")
    tokens = {name: f"Bearer {request_token(nodes[0], name, key)}" for name, key in keys.by_consumer.items()}
    compare_with_nginx(options, "JWT (nginx only looks it up)", origin, nodes, Credentials("Authorization", tokens))


def changes(options, _origin, nodes, keys):
    apply_routes(nodes[0], "key")
    load = ClusterLoad(nodes, keys, options.rate)
    versions = itertools.count()

    def change_route():
        nodes[0].put("routes/changing", api_route(f"/v{next(versions)}", "key"))

    def run_with_changes(seconds):
        # In a smoke run, a change may take longer than a second.
        return load.run(seconds, repeating(change_route, size(1, 60)))

    compare(options, "config changes", {"one per second": run_with_changes, "none": load.run})


PARTS = [api_keys, jwt, changes]
