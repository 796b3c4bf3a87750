"""CPU time per request and memory, compared with nginx, HAProxy, Envoy and an earlier build.

Each proxy has one worker, keeps its connections to the origin, passes on Host, adds X-Forwarded-For,
and writes no access log. TLS is version 1.3. 64 clients ask for 1 KiB, with 10 streams each in HTTP/2.
The proxies take turns under full load. To see a difference of a few percent, use `builds` instead.

`cargo xtask bench` installs HAProxy and Envoy. Envoy has no row for the cache, because its cache
filter is not stable.
"""
import contextlib
import functools
import shutil
import statistics
from pathlib import Path
from typing import NamedTuple

from harness import envoy
from harness.backends import NGINX_FILES, NGINX_PROXY, Backend, run_nginx, start_origin
from harness.chart import draw_chart
from harness.client import Client, encode_request
from harness.load import HANDSHAKES_S, H2load, Wrk, requests_for_many_routes
from harness.nodes import GWNODE, ONE_WORKER, create_certificate, many_routes, start_node, upstream
from harness.processes import Process, enter, free_port, scope, temporary_file
from harness.report import percentile, print_heading, print_row
from harness.sizes import add_size, size

ROUTES = size(10_000, 10)
# Few enough for a limit of 20,000 open files. A node reserves two for each client.
IDLE_CONNECTIONS = size(7_500, 10)
CONNECTIONS_MAX = IDLE_CONNECTIONS + size(2_000, 100)
MANY_ROUTES = f"{ROUTES:,} routes"


class Setup(NamedTuple):
    """A proxy forwards all requests to `origin`, or only those for `many_routes(routes)`."""
    origin: object
    routes: int = 0
    has_cache: bool = False

    def prefixes_by_host(self):
        hosts = {}
        for route in many_routes(self.routes).values():
            hosts.setdefault(route["hosts"][0], []).append(route["match"][0]["path"]["prefix"])
        return hosts


def add_options(parser):
    for name in "haproxy", "envoy":
        parser.add_argument(f"--{name}", default=shutil.which(name), metavar="BINARY", help="default: from PATH")
    parser.add_argument("--old", type=Path, metavar="GWNODE", help="also measure this build; it needs its gwctl")
    parser.add_argument("--epoll", action="store_true", help="also measure a node without io_uring")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write a bar chart as SVG")
    add_size(parser, "--rounds", 7, 1, "rounds of each load")
    add_size(parser, "--seconds", 2, 1, "seconds of each proxy in a round")


def start_phalanx(setup, port, tls_port, program=GWNODE, variables=None):
    node = start_node(*ONE_WORKER, "--proxy-tls", f"127.0.0.1:{tls_port}",
                      program=program, port=port, variables=variables)
    node.set_certificate()
    policies = {"pages": {"type": "cache"}} if setup.has_cache else {}
    node.apply(upstreams={"origin": upstream(setup.origin.port)}, policies=policies)
    node.apply_routes(many_routes(setup.routes) or {"all": {"upstream": "origin", "policies": list(policies)}})
    return node


def start_nginx(setup, port, tls_port):
    chain, key = create_certificate()
    forward, keepalive = "proxy_pass http://origin;", "keepalive_requests 1000000000;"
    servers = "\n".join(
        f"server {{ listen 127.0.0.1:{port}; server_name {host};"
        + "".join(f" location {prefix} {{ {forward} }}" for prefix in prefixes) + " }"
        for host, prefixes in setup.prefixes_by_host().items())
    return run_nginx(f"""
        events {{ worker_connections {CONNECTIONS_MAX}; }}
        http {{ {NGINX_FILES} {NGINX_PROXY} {keepalive} proxy_set_header Host $host;
          server_names_hash_max_size 16384; server_names_hash_bucket_size 128;
          upstream origin {{ server 127.0.0.1:{setup.origin.port}; keepalive 1024; {keepalive} }}
          {"proxy_cache_path cache keys_zone=pages:1m; proxy_cache pages;" if setup.has_cache else ""}
          server {{ listen 127.0.0.1:{port}; listen 127.0.0.1:{tls_port} ssl http2;
            ssl_certificate {chain}; ssl_certificate_key {key}; ssl_protocols TLSv1.3;
            location / {{ {"return 404;" if setup.routes else forward} }} }}
          {servers}
        }}""")


def start_haproxy(setup, port, tls_port, program):
    certificate = temporary_file("certificate.pem", "".join(path.read_text() for path in create_certificate()))
    routes = temporary_file("routes.map", "".join(
        f"{host}{prefix} origin\n" for host, prefixes in setup.prefixes_by_host().items() for prefix in prefixes))
    cache = "http-request cache-use pages\n http-response cache-store pages\n cache pages\n total-max-size 1"
    return Process(program, "-db", "-f", temporary_file("haproxy.cfg", f"""
        global
          nbthread 1
          maxconn {CONNECTIONS_MAX}
          no strict-limits
        defaults
          mode http
          timeout connect 5s
          timeout client 75s
          timeout server 75s
          option forwardfor
          http-reuse always
        frontend clients
          bind 127.0.0.1:{port}
          bind 127.0.0.1:{tls_port} ssl crt {certificate} ssl-min-ver TLSv1.3 alpn h2,http/1.1
          {f"use_backend %[base,map_beg({routes})]" if setup.routes else "default_backend origin"}
        backend origin
          server origin 127.0.0.1:{setup.origin.port}
          {cache if setup.has_cache else ""}\n"""))


def start_envoy(setup, port, tls_port, program):
    plain = envoy.filter_chain(setup.prefixes_by_host() or {"*": ["/"]})
    chain, key = ({"filename": str(path)} for path in create_certificate())
    tls = envoy.extension("transport_sockets.tls", "DownstreamTlsContext", common_tls_context={
        "alpn_protocols": ["h2", "http/1.1"], "tls_params": {"tls_minimum_protocol_version": "TLSv1_3"},
        "tls_certificates": [{"certificate_chain": chain, "private_key": key}]})
    # A second listener would need its own copy of many routes.
    chains = {port: plain} | ({} if setup.routes else {tls_port: plain | {"transport_socket": tls}})
    limits = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), CONNECTIONS_MAX)
    origin = envoy.cluster("origin", setup.origin.port, circuit_breakers={"thresholds": [limits]})
    return envoy.run(program, chains, [origin])


def start(starter, setup):
    """Starts a proxy, and returns it when it has forwarded a request."""
    port, tls_port = free_port(), free_port()
    proxy = starter(setup, port, tls_port)
    proxy.port, proxy.tls_url = port, f"https://localhost:{tls_port}/"
    proxy.wait_until(lambda: Client(port).fetch("/p0", {"host": "r0.test"}))
    return proxy


def start_cacheable_origin():
    async def respond(_request):
        return 200, {"content-type": "text/plain", "cache-control": "max-age=3600"}, b"x" * 1024

    return Backend(respond)


def compare_cpu(options, columns, title, proxies, create_load):
    """Prints and returns the median ratio of each proxy's CPU time to nginx's in the same round."""
    loads = {name: create_load(proxy) for name, proxy in proxies.items()}
    names, costs_us = list(loads), {name: [] for name in loads}
    for name in size(names, []):
        loads[name].run(1).checked()
    for number in range(options.rounds):
        first = number % len(names)
        for name in names[first:] + names[:first]:
            costs_us[name].append(loads[name].run(options.seconds).checked().cpu_us)
    bars, cells = {}, {}
    for name, costs in costs_us.items():
        ratios = [cost / nginx for cost, nginx in zip(costs, costs_us["nginx"])]
        median = statistics.median(ratios)
        bars[name] = median, f"{median:.2f}"
        cells[name] = f"{median:.2f} ({percentile(ratios, 25):.2f} to {percentile(ratios, 75):.2f})"
    cells["nginx"] = f"1 ({statistics.median(costs_us['nginx']):.1f} µs)"
    print_row(title, *(cells.get(name, "–") for name in columns))
    return {title: bars}


def measure_cpu(options, starters):
    print_heading("CPU per request, ratio to nginx (quartiles)", *starters)
    compare, panels = functools.partial(compare_cpu, options, list(starters)), {}
    with scope():
        setup = Setup(start_origin())
        with scope():
            proxies = {name: start(starter, setup) for name, starter in starters.items()}
            request = encode_request("/", {"host": "localhost"})
            panels |= compare("HTTP/1.1", proxies, Wrk)
            panels |= compare("HTTP/1.1, TLS", proxies,
                              lambda proxy: Wrk(proxy, [request], url=proxy.tls_url, idle_s=HANDSHAKES_S))
            panels |= compare("HTTP/2, TLS", proxies, lambda proxy: H2load(proxy, "-m10", url=proxy.tls_url))
        proxies = {name: start(starter, setup._replace(routes=ROUTES)) for name, starter in starters.items()}
        panels |= compare(MANY_ROUTES, proxies, lambda proxy: Wrk(proxy, requests_for_many_routes(ROUTES)))
    with scope():
        setup = Setup(start_cacheable_origin(), has_cache=True)
        proxies = {name: start(starter, setup) for name, starter in starters.items() if name != "Envoy"}
        # `start` has filled the caches. Without the origin, a miss fails the benchmark.
        setup.origin.stop()
        request = encode_request("/p0", {"host": "r0.test"})
        return panels | compare("cache hits", proxies, lambda proxy: Wrk(proxy, [request]))


def measure_loaded_mb(proxy, requests=None):
    Wrk(proxy, requests).run(2).checked()
    return proxy.pss_kib() * 1024 / 1e6


def measure_idle_kib(proxy):
    clients = [enter(contextlib.closing(Client(proxy.port))) for _ in range(IDLE_CONNECTIONS)]
    before_kib = proxy.pss_kib()
    for client in clients:
        client.fetch()
    added_kib = proxy.pss_kib() - before_kib
    # Fails if the proxy has closed the oldest connection.
    clients[0].fetch()
    return added_kib / len(clients)


def measure_memory(starters):
    print_heading("memory (PSS)", *starters)
    # PSS divides shared pages among processes. So each proxy runs alone, and the origin is no node.
    origin, panels = start_cacheable_origin(), {}
    for title, routes, measure, label in [
        ("one route", 0, measure_loaded_mb, "{:.0f} MB"),
        (MANY_ROUTES, ROUTES, lambda proxy: measure_loaded_mb(proxy, requests_for_many_routes(ROUTES)), "{:.0f} MB"),
        ("an idle connection", 0, measure_idle_kib, "{:.1f} KiB"),
    ]:
        bars = panels[title] = {}
        for name, starter in starters.items():
            with scope():
                value = measure(start(starter, Setup(origin, routes)))
            bars[name] = value, label.format(value)
        print_row(title, *(text for _, text in bars.values()))
    return panels


def peers(options):
    starters = {"Phalanx": start_phalanx}
    if options.epoll:
        starters["Phalanx on epoll"] = functools.partial(start_phalanx, variables={"PHALANX_IO_URING": "off"})
    if options.old:
        starters["Phalanx, old"] = functools.partial(start_phalanx, program=options.old.absolute())
    accented, starters["nginx"] = list(starters), start_nginx
    for name, starter, program in ("HAProxy", start_haproxy, options.haproxy), ("Envoy", start_envoy, options.envoy):
        if program:
            starters[name] = functools.partial(starter, program=program)
        else:
            print(f"Skipped {name}: it is not installed, and --{name.lower()} is not given.")
    sections = {"CPU per request, relative to nginx (less is better)": measure_cpu(options, starters),
                "Memory (PSS)": measure_memory(starters)}
    if options.chart:
        options.chart.write_text(draw_chart(sections, list(starters), accented), encoding="utf-8")


PARTS = [peers]
