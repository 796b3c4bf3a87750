"""CPU, latency and memory of a cluster with keys, limits and logs, compared with nginx and HAProxy.

Three nodes with two workers and without io_uring serve 300 routes over TLS. Each request has 12
headers, and the credential of one of 500 consumers. It passes a rate limit and a monthly quota, and
gets a record in a JSON access log. The rate is far below saturation. Handshakes are not measured.

The peers have three nodes too: two nginx processes on one port, or one HAProxy. It has one thread,
because with `peers`, two need twice the CPU. The peers do less than Phalanx:

- nginx counts the rate limit in each process alone, and has no quota.
- nginx with Redis counts the limit and the quota in one round trip from Lua. The CPU and memory of
  Redis are included. Redis has no replica, and saves nothing. The windows are fixed, and refused
  requests use up the quota.
- HAProxy shares a stick table through `peers`. A pushed count overwrites the receiver's count, so
  concurrent requests on different nodes count as one. The quota has no period, and is not saved.
  HAProxy has no buffered log file, so it writes each line by itself.
- None of them sends `RateLimit` headers, or encrypts the counts that it shares.
- All of them look a JWT up in a map, like a key. Phalanx verifies the tokens (ES256) during the
  warm-up, and then finds them in its cache.

A ratio divides the first column by another. It is the median of the rounds, with their range.

In the part `excess`, one consumer sends twice its rate limit at random times, a third to each node.
The first two seconds are left out, because they include the burst that a limit allows.
"""
import concurrent.futures
import contextlib
import itertools
import json
import random
import socket
import statistics
import time
from typing import NamedTuple

from harness import sizes
from harness.backends import NGINX_FILES, NGINX_LUA, NGINX_PROXY, run_nginx, start_nginx
from harness.client import Client, encode_request
from harness.load import HANDSHAKES_S, Wrk
from harness.nodes import GWNODE, WAIT, Node, create_certificate, form_cluster, upstream
from harness.processes import Process, check, free_port, repeating, temporary_file, temporary_path, until
from harness.report import print_heading, print_row
from harness.sizes import add_size, size

NODES = 3
WORKERS = size(2, 1)
ROUTES = size(300, 3)
CONSUMERS = [f"c{number}" for number in range(size(500, 2))]
CONNECTIONS_PER_NODE = 50
LIMIT_PER_S = size(100, 100_000)
QUOTA_PER_MONTH = 10_000_000
# Long enough for each worker to see nearly all credentials.
WARM_UP_S = 10
# The part `excess` leaves out the first span, and measures the second.
BURST_S = size(2, 0)
EXCESS_S = size(10, 0.1)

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
    "key": {"type": "api-key", "allow": "all"},
    "tokens": {"type": "token-issuer", "allow": "all", "host": "issuer.test", "audience": ["api"], "lifetime": "24h"},
    "jwt": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["api"], "consumer": "claims.sub"},
    "limit": {"type": "rate-limit", "by": "consumer", "limit": {"requests": LIMIT_PER_S, "per": "1s"}},
    "quota": {"type": "quota", "by": "consumer", "limit": {"requests": QUOTA_PER_MONTH, "per": "month"}},
}
NGINX_LOG_FORMAT = (
    '{"time":"$time_iso8601","id":"$request_id","client":"$remote_addr","host":"$host",'
    '"request":"$request","status":$status,"bytes":$bytes_sent,"seconds":$request_time,'
    '"consumer":"$consumer","target":"$upstream_addr","agent":"$http_user_agent"}')
HAPROXY_LOG_FORMAT = (
    '{"time":"%tr","id":"%ID","client":"%ci","host":"%[capture.req.hdr(0),json]",'
    '"request":"%HM %[capture.req.uri,json] %HV","status":%ST,"bytes":%B,"ms":%Ta,'
    '"consumer":"%[var(txn.consumer)]","target":"%si:%sp","agent":"%[capture.req.hdr(1),json]"}')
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


class Contender(NamedTuple):
    """The processes that have a `tls_port` for clients, and the databases that they need."""
    proxies: list
    databases: tuple = ()


def add_options(parser):
    add_size(parser, "--rate", 1_500, 1_500, "requests per second, for all nodes together")
    add_size(parser, "--rounds", 5, 1, "rounds of each comparison")
    add_size(parser, "--seconds", 5, 1, "seconds of each side in a round")


def prepare(_options):
    # PSS divides shared pages among processes, so the origin is no node.
    origin = start_nginx(f"return 200 {'x' * 1024};")
    return origin, *start_cluster(origin, GWNODE, WORKERS)


def start_cluster(origin, program, workers):
    """Returns the nodes, which have no routes yet, and the API keys."""
    nodes = [start_logging_node(program, workers) for _ in range(NODES)]
    form_cluster(nodes)

    first = nodes[0]
    first.set_certificate()
    first.apply(upstreams={"origin": upstream(origin.port)}, policies=POLICIES,
                consumers={name: {} for name in CONSUMERS})
    keys = {name: first.issue_key(name)["key"] for name in CONSUMERS}
    return nodes, Credentials("X-Api-Key", keys)


def start_logging_node(program, workers):
    tls_port = free_port()
    node = Node("--workers", workers, "--io-uring", "off", "--proxy-tls", f"127.0.0.1:{tls_port}",
                "--access-log", temporary_path("access.log"), "--log-format", "json", program=program)
    node.tls_port = tls_port
    return node


def api_route(prefix, authentication):
    return {"hosts": [HOST], "match": [{"path": {"prefix": prefix}}],
            "policies": [authentication, "limit", "quota"], "upstream": "origin"}


def apply_routes(node, authentication):
    routes = {f"r{n}": api_route(f"/api{n}", authentication) for n in range(ROUTES)}
    node.apply(f"{WAIT}&unprotect=key,jwt", routes=routes)


def start_nginx_worker(origin, credentials, certificate, tls_port, redis=None):
    """Starts one nginx process. Without `redis`, it counts the rate limit alone."""
    chain, key = certificate
    variable = "$http_" + credentials.header.lower().replace("-", "_")
    consumers = "\n".join(f'"{value}" {name};' for name, value in credentials.by_consumer.items())
    bucket_bytes = 4 * max(map(len, credentials.by_consumer.values()))
    locations = "\n".join(f"location /api{n}/ {{ proxy_pass http://origin; }}" for n in range(ROUTES))
    keepalive = "keepalive_requests 1000000000;"
    local_limit = f"""limit_req_zone $consumer zone=limit:1m rate={LIMIT_PER_S}r/s;
        limit_req zone=limit burst={LIMIT_PER_S} nodelay; limit_req_status 429;"""
    nginx = run_nginx(f"""
        {NGINX_LUA if redis else ""}
        events {{}}
        http {{ {NGINX_FILES} {NGINX_PROXY} {keepalive}
          proxy_set_header Host $host; proxy_set_header X-Consumer $consumer;
          log_format json escape=json '{NGINX_LOG_FORMAT}';
          map_hash_bucket_size {bucket_bytes}; map {variable} $consumer {{ {consumers} }}
          {limits_in_redis(redis) if redis else local_limit}
          upstream origin {{ server 127.0.0.1:{origin.port}; keepalive 256; {keepalive} }}
          server {{ listen 127.0.0.1:{tls_port} ssl reuseport;
            ssl_certificate {chain}; ssl_certificate_key {key}; ssl_protocols TLSv1.3;
            access_log access.log json buffer=64k flush=1s;
            if ($consumer = "") {{ return 401; }}
            {locations}
          }}
        }}""")
    nginx.tls_port = tls_port
    return nginx


def limits_in_redis(redis):
    """Returns the directive of nginx that checks the rate limit and the quota."""
    return f"""access_by_lua_block {{
        local consumer = ngx.var.consumer
        local limit_key = "limit:" .. consumer .. ":" .. ngx.time()
        local quota_key = "quota:" .. consumer .. ":" .. ngx.utctime():sub(1, #"yyyy-mm")

        local client = require("nginx.redis"):new()
        assert(client:connect("127.0.0.1", {redis.port}))
        client:init_pipeline()
        client:incr(limit_key)
        client:incr(quota_key)
        client:expire(limit_key, 2)
        local replies = assert(client:commit_pipeline())
        client:set_keepalive(0, {CONNECTIONS_PER_NODE})

        if replies[1] > {LIMIT_PER_S} or replies[2] > {QUOTA_PER_MONTH} then
          return ngx.exit(429)
        end
    }}"""


def start_redis():
    port = free_port()
    redis = Process("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
    redis.port = port
    redis.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return redis


def start_haproxy(origin, credentials, certificate, peer_ports, own_peer_port):
    tls_port = free_port()
    pem = temporary_file("certificate.pem", "".join(path.read_text() for path in certificate))
    # A key of a map can't contain a space, so `Bearer` is left out.
    consumers = temporary_file("consumers.map", "".join(
        f"{value.split()[-1]} {name}\n" for name, value in credentials.by_consumer.items()))
    routes = temporary_file("routes.map", "".join(f"{HOST}/api{n}/ origin\n" for n in range(ROUTES)))
    peers = "\n".join(f"peer node{port} 127.0.0.1:{port}" for port in peer_ports)
    # gpc0 counts the admitted requests. `http_req_rate` would also count the refused ones, and so
    # lock out a client that stays above its limit.
    config = temporary_file("haproxy.cfg", f"""
        global
          nbthread 1
          maxconn 256
          localpeer node{own_peer_port}
        defaults
          mode http
          timeout connect 5s
          timeout client 75s
          timeout server 75s
          option forwardfor
          http-reuse always
        peers nodes
          {peers}
        frontend clients
          bind 127.0.0.1:{tls_port} ssl crt {pem} ssl-min-ver TLSv1.3
          log stdout format raw local0
          log-format '{HAPROXY_LOG_FORMAT}'
          unique-id-format %[uuid]
          stick-table type string size 10k peers nodes store gpc0,gpc0_rate(1s)
          http-request capture req.fhdr(host) len 64
          http-request capture req.fhdr(user-agent) len 128
          http-request set-var(txn.consumer) req.fhdr({credentials.header}),word(-1,' '),map({consumers})
          http-request deny deny_status 401 unless {{ var(txn.consumer) -m found }}
          http-request track-sc0 var(txn.consumer)
          http-request deny deny_status 429 if {{ sc0_gpc0_rate ge {LIMIT_PER_S} }}
          http-request deny deny_status 429 if {{ sc0_get_gpc0 ge {QUOTA_PER_MONTH} }}
          http-request sc-inc-gpc0(0)
          http-request set-header X-Consumer %[var(txn.consumer)]
          use_backend %[base,map_beg({routes})]
        backend origin
          server origin 127.0.0.1:{origin.port}\n""")
    with temporary_path("access.log").open("w") as access_log:
        haproxy = Process("haproxy", "-db", "-f", config, stdout=access_log)
    haproxy.tls_port = tls_port
    # The next node connects to this one when it starts. A retry would come only after seconds.
    wait_until_serving(haproxy, credentials)
    return haproxy


def start_contenders(origin, nodes, credentials):
    """Starts the peers. Returns each `Contender` by its name, when all of them serve requests."""
    certificate = create_certificate()

    def start_nginx_workers(redis=None):
        ports = [free_port() for _ in range(NODES)]
        return [start_nginx_worker(origin, credentials, certificate, port, redis) for port in ports * WORKERS]

    redis = start_redis()
    peer_ports = [free_port() for _ in range(NODES)]
    haproxies = [start_haproxy(origin, credentials, certificate, peer_ports, port) for port in peer_ports]
    contenders = {"Phalanx": Contender(nodes),
                  "nginx": Contender(start_nginx_workers()),
                  "nginx with Redis": Contender(start_nginx_workers(redis), (redis,)),
                  "HAProxy": Contender(haproxies)}
    for contender in contenders.values():
        for proxy in contender.proxies:
            wait_until_serving(proxy, credentials)
    return contenders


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
    """The load for all nodes of a `Contender`. Creating it warms them up."""

    def __init__(self, contender, credentials, rate):
        requests = create_requests(credentials)
        delay_ms = round(1000 * NODES * CONNECTIONS_PER_NODE / rate)
        by_port = {proxy.tls_port: proxy for proxy in contender.proxies}
        self.processes = [*contender.proxies, *contender.databases]
        self.loads = [Wrk(proxy, requests, f"https://{HOST}:{port}/", CONNECTIONS_PER_NODE, delay_ms, HANDSHAKES_S)
                      for port, proxy in by_port.items()]
        if not sizes.is_smoke:
            self.run(WARM_UP_S)

    def cpu_us(self):
        return sum(process.cpu_us() for process in self.processes)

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
            pss_mb=sum(process.pss_kib() for process in self.processes) * 1024 / 1e6 / NODES)


def format_ratios(numerators, denominators):
    # In a smoke run, all requests may be over before the CPU time is first read.
    ratios = [first / second if second else float("nan") for first, second in zip(numerators, denominators)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def compare(options, title, sides):
    """Runs named functions in turns. Prints the medians, and the ratios of the first to the others."""
    rounds = {name: [] for name in sides}
    for number in range(options.rounds):
        for name in reversed(sides) if number % 2 else sides:
            rounds[name].append(sides[name](options.seconds))

    print_heading(title, *sides, *(f"ratio to {name}" for name in list(sides)[1:]))
    for field, (label, style) in ROWS.items():
        columns = [[getattr(result, field) for result in results] for results in rounds.values()]
        print_row(label, *(format(statistics.median(values), style) for values in columns),
                  *(format_ratios(columns[0], values) for values in columns[1:]))


def compare_with_peers(options, title, origin, nodes, credentials):
    contenders = start_contenders(origin, nodes, credentials)
    compare(options, title, {name: ClusterLoad(contender, credentials, options.rate).run
                             for name, contender in contenders.items()})


def send_excess(port, headers, start):
    """Sends one node its part of twice the limit. Returns the statuses of the measured span."""
    client, statuses = Client(port, HOST), []
    total_s = BURST_S + EXCESS_S
    count = size(round(2 * LIMIT_PER_S * total_s / NODES), 3)
    for due_s in sorted(random.uniform(0, total_s) for _ in range(count)):
        time.sleep(max(0, start + due_s - time.monotonic()))
        sent_s = time.monotonic() - start
        status = client.status("/api0/", headers)
        check(status in (200, 429), f"a request above the limit got {status}")
        if BURST_S <= sent_s < total_s:
            statuses.append(status)
    return statuses


def request_token(node, consumer, key):
    form = f"grant_type=client_credentials&client_id={consumer}&client_secret={key}"
    body = until(lambda: node.client().fetch("/.auth/tokens/token", {"host": "issuer.test"}, form))
    return json.loads(body)["access_token"]


def api_keys(options, origin, nodes, keys):
    apply_routes(nodes[0], "key")
    compare_with_peers(options, "API keys", origin, nodes, keys)


def jwt(options, origin, nodes, keys):
    apply_routes(nodes[0], "jwt")
    tokens = {name: f"Bearer {request_token(nodes[0], name, key)}" for name, key in keys.by_consumer.items()}
    compare_with_peers(options, "JWT (peers only look it up)", origin, nodes, Credentials("Authorization", tokens))


def changes(options, _origin, nodes, keys):
    apply_routes(nodes[0], "key")
    load = ClusterLoad(Contender(nodes), keys, options.rate)
    versions = itertools.count()

    def change_route():
        nodes[0].put("routes/changing", api_route(f"/v{next(versions)}", "key"))

    def run_with_changes(seconds):
        # In a smoke run, a change may take longer than a second.
        return load.run(seconds, repeating(change_route, size(1, 60)))

    compare(options, "config changes", {"one per second": run_with_changes, "none": load.run})


def excess(_options, origin, nodes, keys):
    apply_routes(nodes[0], "key")
    contenders = start_contenders(origin, nodes, keys)
    headers = BROWSER | {keys.header: keys.by_consumer[CONSUMERS[-1]]}
    allowed = LIMIT_PER_S * EXCESS_S

    print_heading("a client at twice its limit", "sent, ratio to the limit", "admitted, ratio to the limit")
    for name, contender in contenders.items():
        ports = {proxy.tls_port for proxy in contender.proxies}
        start = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(NODES) as pool:
            senders = [pool.submit(send_excess, port, headers, start) for port in ports]
        statuses = [status for sender in senders for status in sender.result()]
        print_row(name, f"{len(statuses) / allowed:.2f}", f"{statuses.count(200) / allowed:.2f}")


PARTS = [api_keys, jwt, changes, excess]
