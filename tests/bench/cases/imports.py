"""`gwctl import`: how many routes it translates, and whether requests go where they went before.

For nginx and Traefik, this starts the real program with each file, and sends the same requests to
both gateways. Traefik must be in PATH. For Kong, a model of its router replaces the program, and
plugins are removed. Requests are made from the paths and hosts in the file. They include
encoded paths. For nginx and Traefik, the headers of requests and responses are compared too. A
difference is "listed" if a finding names it with its route, or if a general note names that kind of
path or header. Any other difference is "silent", and a failure.

The comparison runs in a network namespace, in which every name and address leads to a server that
describes the request. Don't use it with configs that you don't trust: it runs them.
"""
import functools
import http.client
import json
import os
import re
import signal
import sys
import urllib.parse
import zlib
from pathlib import Path

import yaml

from harness import ROOT
from harness.backends import NGINX_FILES, Backend, run_nginx, start_name_server
from harness.client import Client
from harness.nodes import start_node, upstream
from harness.processes import Failure, Process, check, free_port, run, scope, temporary_file
from harness.report import show
from harness.sizes import size

KINDS = "nginx", "traefik", "kong", "openapi", "gateway-api"
SAMPLES = [("nginx", ROOT / "tests/bench/samples/nginx.conf"), ("kong", ROOT / "tests/bench/samples/kong.yml")]
# The files that configs of nginx include, such as `proxy_params`.
NGINX_ETC = Path(os.environ.get("PHALANX_TOOLS", ROOT / "target/tools"), "debian/etc/nginx")
# The usual names of Traefik's public entry points. Others get no requests, unless none is public.
ENTRY_POINTS = {"web": "web", "http": "web"} | dict.fromkeys(("websecure", "web-secure", "https"), "websecure")
# The general note refers to the tables in this section of the docs.
GENERAL_NOTE = "docs/recipes/migrate.md#encoded-paths-and-headers"
GENERAL_HEADERS = ("`Via` `X-Request-Id` `X-Forwarded-For` `X-Forwarded-Host` `X-Forwarded-Proto` `Forwarded` "
                   "`X-Real-IP` `Server` `Date` `X-Accel-*` `Location` `underscores_in_headers`")
IN_NAMESPACE = "BENCH_IN_NAMESPACE"
UNSHARE = "unshare", "--user", "--map-root-user", "--net", "--mount"
# Gateways disagree about these paths and headers.
DOT_SEGMENTS = "/a/../b", "/a/./b", "/a/%2e%2e/b"
SPELLINGS = "/a%2Fb", "/a%252Fb", "/a%5Cb", "/%41", "/a%20b", "/a%40b", "/a//b", "/a;v=1/b", *DOT_SEGMENTS
# With another address than loopback, the client would look like an unlisted proxy to the policy `ip`.
REQUEST_HEADERS = {"X_Under": "1", "X.Dot": "1", "Forwarded": "for=127.0.2.1", "X-Forwarded-For": "127.0.2.1",
                   "X-Forwarded-Proto": "https", "X-Real-IP": "127.0.2.1", "User-Agent": "bench"}
RESPONSE_HEADERS = {"server": "target", "date": "Mon, 01 Jan 2024 00:00:00 GMT", "x-accel-buffering": "no",
                    "x_under": "1", "content-type": "text/plain"}
# These describe a connection or the comparison, and not the message.
IGNORED_HEADERS = {"connection", "keep-alive", "content-length", "transfer-encoding", "x-seen"}


def add_options(parser):
    parser.add_argument("kind", choices=KINDS, nargs=size(None, "?"))
    parser.add_argument("files", type=Path, nargs=size("+", "*"), metavar="FILE")


def enter_namespace():
    """Continues this program in new namespaces. Returns False if the system has none."""
    if IN_NAMESPACE not in os.environ:
        try:
            run(*UNSHARE, "mount", "--bind", "/dev/null", "/etc/resolv.conf")
        except Failure:
            return False
        # Replacing this process would leave the folders of its scopes behind.
        inner = Process(*UNSHARE, sys.executable, *sys.orig_argv[1:],
                        env=os.environ | {IN_NAMESPACE: "1"}, stdout=None, stderr=None)
        try:
            sys.exit(inner.popen.wait())
        finally:
            inner.stop(signal.SIGTERM)
    run("ip", "link", "set", "lo", "up")
    run("ip", "route", "add", "local", "0.0.0.0/0", "dev", "lo")
    run("mount", "--bind", temporary_file("resolv.conf", "nameserver 127.0.0.1\n"), "/etc/resolv.conf")
    start_name_server(address_of, 53)
    return True


def address_of(name):
    number = zlib.crc32(name.lower().encode())
    is_address = re.fullmatch(r"[\d.]+", name)
    return name if is_address else f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number % 254 + 1}"


async def describe(request):
    """Responds with the address, the path and the headers of the request. `/moved` redirects."""
    seen = ["%s:%d" % request.local_address, request.path, request.headers]
    headers = RESPONSE_HEADERS | {"x-seen": json.dumps(seen)}
    if request.path.endswith("/moved"):
        return 302, headers | {"location": f"http://{request.headers.get('host')}{request.path}/"}, b""
    return 200, headers, b""


def start_targets(text, open_ports):
    ports = {80, *map(int, re.findall(r"(?::|port: )['\"]?(\d{2,5})\b", text))} - open_ports - {443}
    for port in ports & set(range(1, 65536)):
        Backend(describe, ("", port))
        open_ports.add(port)


@functools.lru_cache(maxsize=16)
def connect(port, tls_name):
    """Returns a shared connection, because TLS handshakes would take most of the time."""
    return Client(port, tls_name)


def send(ports, scheme, host, method, path):
    """Returns the outcome, and the headers of a forwarded request and of its response.

    The outcome is the status, with the target that got the request or the location of a redirect.
    All redirects have 300 there. Their real status is the header `:status`.
    """
    def without_port(text):
        usual = {str(ports["http"]): "80", str(ports["https"]): "443"}
        return usual.get(text) or re.sub(f":({'|'.join(usual)})", "", text)

    client = connect(ports[scheme], host if scheme == "https" else None)
    # The gateway may have closed the connection after the last request.
    for _ in range(2):
        try:
            response = client.send_request(path, {"Host": host} | REQUEST_HEADERS, method=method)
            break
        except (OSError, http.client.HTTPException):
            client.close()
    else:
        return None, {}
    if seen := response.getheader("x-seen"):
        address, path, sent = json.loads(seen)
        headers = {("request", name): value for name, value in sent.items()}
        headers |= {("response", name.lower()): response.getheader(name) for name in response.headers}
        return (200, address, path, sent.get("host")), {
            key: without_port(value) for key, value in headers.items() if key[1] not in IGNORED_HEADERS}
    if location := response.getheader("location"):
        return (300, urllib.parse.urljoin(f"{scheme}://{host}/", without_port(location))), {
            ("response", ":status"): str(response.status)}
    return (response.status,), {}


def list_requests(text):
    # Comments and the names of files would only add more paths that no route names.
    text = re.sub(r"(?m)^\s*(#|(ssl_\w+|\w+_log|include|pid|root|alias)\s).*", "", text)
    hosts = re.findall(r"(?:\bserver_name\s|Host\(|hosts:)[\s`\"'\[-]*([a-z][\w.-]+)", text)
    starts = {path.rstrip("/") for path in re.findall(r"[\s`\"'^~\[](/[\w/.-]*)", text)} | {""}
    ends = "", "/", "/x", "x", "/7/y.png?q=1", "/moved", *SPELLINGS
    paths = {start + end or "/" for start in starts for end in ends}
    return [(scheme, host, method, path)
            for scheme in ("http", "https") for host in sorted({*hosts, "other.example"})
            for path in sorted(paths) if path.startswith("/") for method in ("GET", "POST")]


def start_nginx(text, ports, certificate):
    # IPv6 is left out, unless the same line accepts IPv4 too.
    text = re.sub(r"\blisten\s+\[::\]:([^;]*)ipv6only=off", r"listen \1", text)
    text = re.sub(r"\blisten\s+\[[^;]*;", "", text)
    listen = r"\blisten\s+(?:[\w.*]+:)?(\d+)\b(?!\.)"
    plain = [port for port in re.findall(listen, text) if port != "443"] or ["80"]
    # Requests go to the usual ports, or else to the first one. Other ports keep their own servers.
    new_ports = {port: free_port() for port in plain}
    new_ports |= {"80" if "80" in plain else plain[0]: ports["http"], "443": ports["https"]}
    for pattern, replacement in [
        (r"^\s*(user|pid|daemon|worker_processes|access_log|error_log)\s[^;]*;", ""),
        # Ciphers for RSA would fail each handshake with the certificate of the comparison.
        (r"^\s*ssl_(ciphers|dhparam|trusted_certificate)\s[^;]*;", ""),
        (listen, lambda found: f"listen 127.0.0.1:{new_ports[found[1]]}"),
        (r"\bproxy_cache_path\s+\S+", lambda found: f"proxy_cache_path cache{found.start()}"),
        (r"\bssl_certificate\s[^;]*;", f"ssl_certificate {certificate[0]};"),
        (r"\bssl_certificate_key\s[^;]*;", f"ssl_certificate_key {certificate[1]};"),
        (r"\bresolver\s[^;]*;", "resolver 127.0.0.1 ipv6=off;"),
        (r"\binclude\s+(\w[^;\s]*)", rf'include "{NGINX_ETC}/\1"'),
    ]:
        text = re.sub(pattern, replacement, text, flags=re.M)
    if "listen" not in text:
        text = re.sub(r"\bserver\s*{", f"server {{ listen 127.0.0.1:{ports['http']};", text)
    if not re.search(r"\bhttp\s*{", text):
        text = f"events {{}} http {{ {text}\n}}"
    return run_nginx(re.sub(r"\bhttp\s*{", "http { " + NGINX_FILES, text))


def start_traefik(text, ports):
    config = yaml.safe_load(text)
    config.pop("tls", None)
    routers = config["http"]["routers"]
    is_private = not any(name in ENTRY_POINTS for router in routers.values()
                         for name in router.get("entryPoints", router.get("entrypoints", ["web"])))
    routers["ready"] = {"rule": "Host(`ready`)", "service": "noop@internal", "priority": 10**6}
    for router in routers.values():
        names = router.pop("entryPoints", router.pop("entrypoints", []))
        names = [ENTRY_POINTS.get(name, "web" if is_private else "other") for name in names]
        router["entryPoints"] = ["websecure"] if "tls" in router else names or ["web", "websecure"]
        router.pop("tls", None)
    return Process(
        "traefik", f"--providers.file.filename={temporary_file('dynamic.yml', yaml.safe_dump(config))}",
        f"--entrypoints.web.address=127.0.0.1:{ports['http']}",
        f"--entrypoints.websecure.address=127.0.0.1:{ports['https']}",
        f"--entrypoints.other.address=127.0.0.1:{free_port()}", "--api",
        "--entrypoints.websecure.http.tls=true", "--global.checknewversion=false")


def match_in_kong(config, host, method, path):
    """Yields the rank, the service, the route and the remaining path of each route that matches."""
    marks_regexes = str(config.get("_format_version", "3")) >= "3"
    for service in config.get("services", []):
        names = service["name"], {"name": service["name"]}
        own = [route for route in config.get("routes", []) if route.get("service") in names]
        for route in (service.get("routes") or []) + own:
            hosts, methods = route.get("hosts") or [], route.get("methods") or []
            if route.get("headers") or hosts and host not in hosts or methods and method not in methods:
                continue
            for start in route.get("paths") or [""]:
                is_regex = start.startswith("~") if marks_regexes else bool(re.search(r"[^\w./~%-]", start))
                if match := re.match(start.lstrip("~") if is_regex else re.escape(start), path):
                    rank = (bool(hosts) + bool(methods) + bool(start), bool(hosts), is_regex,
                            route.get("regex_priority", 0) if is_regex else len(start))
                    yield rank, service, route, path[match.end():] if route.get("strip_path", True) else path


def send_to_kong(config, scheme, host, method, target):
    """The outcome of `send` for Kong with the router `traditional_compatible` and `path_handling: v0`."""
    path, mark, query = target.partition("?")
    # The model does not normalise paths.
    if re.search(r"%41|%2e|//|/\.\.?/", path):
        return None
    best = max(match_in_kong(config, host, method, path), key=lambda match: match[0], default=None)
    # HTTPS adds nothing to the comparison.
    if scheme == "https" or best and best[2].get("protocols") == ["https"]:
        return None
    if not best:
        return (404,)
    _, service, route, rest = best
    url = urllib.parse.urlsplit(service.get("url") or "{}://{}:{}{}".format(
        service.get("protocol", "http"), service["host"], service.get("port", 80), service.get("path") or ""))
    targets = [target["target"] for one in config.get("upstreams", []) if one["name"] == url.hostname
               for target in one["targets"]]
    if url.scheme != "http" or len(targets) > 1:
        return None
    url = url._replace(netloc=targets[0]) if targets else url
    slash = "/" if rest or path.endswith("/") and path != "/" else ""
    new_path = url.path.rstrip("/") + slash + rest.removeprefix("/") or "/"
    new_host = host if route.get("preserve_host") else url.netloc.removesuffix(":80")
    return (200, f"{address_of(url.hostname)}:{url.port or 80}", new_path + mark + query, new_host)


def start_old_gateway(kind, text, certificate):
    """Returns a function like `send` without `ports`. The model of Kong has no headers."""
    if kind == "kong":
        config = yaml.safe_load(text)
        return lambda *request: (send_to_kong(config, *request), None)
    ports = {"http": free_port(), "https": free_port()}
    process = start_nginx(text, ports, certificate) if kind == "nginx" else start_traefik(text, ports)
    results = lambda: [send(ports, scheme, "ready", "GET", "/")[0] for scheme in ports]
    process.wait_until(lambda: any(results()) if kind == "nginx" else (418,) in results())
    return lambda *request: send(ports, *request)


class Report:
    """The findings of an import, from the comments of its document, which name all routes."""

    def __init__(self, document, summary):
        self.has_missing_routes = "Left out, so" in summary
        head, _, body = document.partition("\nversion: 1\n")
        self.findings = []
        for line in re.findall(r"(?m)^# - (.*)", head):
            routes = re.search(r" \(routes? ([^()]*)\)$", line)
            self.findings.append((line, routes[1].split(", ") if routes else []))
        if self.has(GENERAL_NOTE):
            self.findings.append((GENERAL_HEADERS, []))
        # The reasons for closing a route are above the route.
        routes = body.partition("\nroutes:\n")[2]
        self.closed = set(re.findall(r'(?m)^  # Closed: .*\n(?:  #.*\n)*  "?([^\s":#]+)', routes))
        self.raw = {name for name, route in (yaml.safe_load(document).get("routes") or {}).items()
                    if route.get("raw_path")}

    def names(self, route, part):
        """True if a finding with this text names the route."""
        return any(part in text and route in routes for text, routes in self.findings)

    def has(self, part):
        """True if any finding has this text. For general notes, and for requests without a route."""
        return any(part in text for text, _ in self.findings)

    def names_header(self, route, name):
        """True if a general note or a finding about the route names this header."""
        parts = [f"`{name}`"] + ["`x-accel-*`"] * name.startswith("x-accel-")
        parts += ["`underscores_in_headers"] * bool(re.search("[_.]", name))
        parts += ["status 30"] * (name == ":status")
        parts += ["`expires`"] * (name in ("expires", "cache-control"))
        return any(part in text.lower() and (route in routes or not routes)
                   for text, routes in self.findings for part in parts)


def split_spelling(target):
    """Returns the target with a plain segment in place of one of `SPELLINGS`, and that spelling."""
    spelling = next((one for one in SPELLINGS if target.endswith(one)), "")
    return target.removesuffix(spelling) + "/a" * bool(spelling), spelling


def find_route(node, scheme, host, method, target):
    """Returns the name of the route for a request. A refused spelling gets that of the plain path."""
    # An explanation trusts `X-Forwarded-Proto`, so it must not get `REQUEST_HEADERS`.
    for path in target, split_spelling(target)[0]:
        request = {"method": method, "url": f"{scheme}://{host}{path}"}
        if route := node.call("POST", "/v1/explain", request).get("route"):
            return route
    return None


def is_spelling_listed(spelling, route, old, new, report):
    """True if the report names this difference for one of `SPELLINGS`."""
    def decode(outcome):
        return [urllib.parse.unquote(str(part)) for part in outcome]

    def normalise(outcome):
        return [re.sub(r"/a/(\.\.|%2e%2e)/", "/", re.sub(r"/a/\.?/b", "/a/b", str(part))).replace("%41", "A")
                for part in outcome]

    is_raw, has_dots = route in report.raw, spelling in DOT_SEGMENTS
    if new == (400,):
        if has_dots:
            return is_raw and report.has(GENERAL_NOTE)
        return bool(re.search("%(25)?2F|%5C", spelling)) and not is_raw and report.has(GENERAL_NOTE)
    return (report.names(route, "nginx decodes") and (
                decode(old) == decode(new) or list(map(str, old)) == decode(new)
                # nginx sends a decoded space in `$1` unescaped, which breaks the request line.
                or decode(old) == [part.split(" ")[0] for part in decode(new)])
            or normalise(old) == normalise(new) and report.has(GENERAL_NOTE) and (spelling == "/a//b" or not is_raw)
            # The target decodes this escape, and RFC 3986 calls both spellings equivalent.
            or spelling == "/%41" and decode(old) == decode(new))


def is_listed(request, route, old, new, report):
    """True if the report names this difference. `route` takes the request now, and may be `None`."""
    scheme, host, _, target = request
    path, spelling = target.split("?")[0], split_spelling(target)[1]
    paths = [result[2].split("?")[0].replace("//", "/").rstrip("/") for result in (old, new) if len(result) > 2]
    return (spelling and is_spelling_listed(spelling, route, old, new, report)
            or route in report.closed and (new == (501,) or new == (401,) and old == (404,))
            or report.has(f"`{path}` goes to the route for")
            or "/.well-known/acme-challenge" in path and report.has("folder for ACME challenges")
            or new == (404,) and (
                len(old) == 1 and report.has("serves files for paths")
                or host == "other.example" and report.has("unknown hosts")
                or route is None and report.has_missing_routes
                or route is None and old[0] == 300 and report.has("`redirections` of the entry point"))
            # The finding names the route that has lost the request, and not the one that takes it.
            or re.search(r"[^/]x$", path) and report.has("also took `/ab`")
            or old == (404,) and report.names(route, "did not take `/a`")
            or len(paths) == 2 and paths[0] == paths[1] and old[1] == new[1] and report.names(route, "`/b//x`")
            or "?" in target and report.names(route, "drops the query")
            or old == (404,) and new[0] == 300 and new[1].startswith(f"https://{host}/") and scheme == "http"
            and report.names(route, "redirected to HTTPS")
            or new == (403,) and report.names(route, "get 403"))


def is_route_listed(ports, request, route, old, new, report):
    """True if a spelling is refused where the report says that no request is forwarded."""
    scheme, host, method, target = request
    path, spelling = split_spelling(target)
    if new != (400,) or not spelling:
        return False
    # Both gateways refuse the request.
    if len(old) == 1 and old[0] >= 400:
        return True
    plain = "https" if old == (300, f"https://{host}{target}") else scheme, host, method, path
    outcome = send(ports, *plain)[0]
    return outcome in ((404,), (501,)) and is_listed(plain, route, old, outcome, report)


def compare(send_to_old, node, ports, text, report):
    """Returns the numbers of requests, of listed differences and of silent ones."""
    count, listed, silent, changed_headers = 0, 0, [], {}
    for request in list_requests(text):
        old, old_headers = send_to_old(*request)
        # A port that was closed before has no routes to compare, and no target here speaks TLS.
        if old in (None, (502,)):
            continue
        count += 1
        route = find_route(node, *request)
        # A target with several addresses can differ, because the choice is random.
        for _ in range(12 if len(old) > 2 else 1):
            new, new_headers = send(ports, *request)
            if new == old:
                for key in old_headers | new_headers if old_headers else ():
                    if (before := old_headers.get(key)) != (now := new_headers.get(key)):
                        example = f"{' '.join(request)}: {before} before, {now} now"
                        changed_headers.setdefault((route, *key), example)
                break
            if (is_listed(request, route, old, new or (0,), report)
                    or is_route_listed(ports, request, route, old, new, report)):
                listed += 1
                break
        else:
            silent.append(f"{' '.join(request)}: {old} before, {new} now")
    # A header counts once for each route, however many requests have it.
    unnamed = [f"{side} header {name}, {example}" for (route, side, name), example in changed_headers.items()
               if not report.names_header(route, name)]
    listed += len(changed_headers) - len(unnamed)
    examples, silent = silent[:5] + unnamed, silent + unnamed
    print(f"  {count} requests, {listed} listed differences, {len(silent)} silent ones", *examples, sep="\n    ")
    return count, listed, len(silent)


def without(value, keys):
    if isinstance(value, dict):
        return {key: without(item, keys) for key, item in value.items() if key not in keys}
    return [without(item, keys) for item in value] if isinstance(value, list) else value


def keep_only_routing(kind, text):
    """Removes the parts of a config that would refuse the requests of the comparison."""
    if kind == "nginx":
        return re.sub(r"\blimit_req\s[^;]*;", "", text)
    config = without(yaml.safe_load(text), ("plugins", "consumers", "rateLimit", "healthCheck", "healthchecks"))
    text = yaml.safe_dump(config, width=10**6, sort_keys=False)
    # Traefik refuses an empty middleware.
    return re.sub(r"(?m)^(    [\w-]+): \{\}$", r"\1: {compress: {}}", text) if kind == "traefik" else text


def translate(node, kind, file):
    """Returns the document and the report."""
    options = ["--upstream", "api"] if kind == "openapi" else []
    done = run(node.gwctl_program, "import", kind, file, *options, statuses=range(256))
    return done.stdout, done.stderr


def count_routes(node, kind, file):
    """Returns the numbers of imported routes and of all routes, and whether a node accepts them."""
    document, report = translate(node, kind, file)
    imported, routes = map(int, re.match(r"(\d+) of (\d+)", report).groups()) if document else (0, 0)
    for secret in re.findall(r"secret: ([\w.-]+)", document):
        node.gwctl("secret", "set", secret, input="0123456789abcdef" * 2)
    # The routes of the previous file could conflict. An import of OpenAPI needs the upstream `api`.
    plan = ["plan", "-f", "-"] + ["--prune"] * (kind != "openapi")
    errors = node.gwctl(*plan, input=document, statuses=range(256)).stderr if document else report
    is_accepted = bool(document) and "error" not in errors
    print(f"{file}: {imported} of {routes} routes" + ("" if is_accepted else f", refused: {errors}"))
    return imported, routes, is_accepted


def imports(options):
    can_compare = enter_namespace()
    if not can_compare:
        check(options.smoke, "the comparison needs user and network namespaces, which `unshare` can't create here")
        print("Skipped the comparison of requests: this system has no user namespaces.")
    tls_port = free_port()
    node = start_node("--proxy-tls", f"127.0.0.1:{tls_port}")
    ports, certificate = {"http": node.port, "https": tls_port}, node.set_certificate()
    open_ports, files, comparisons = {node.port, node.peer_port, node.admin_port, tls_port}, [], [(0, 0, 0)]
    for kind, file in [(options.kind, file) for file in options.files] or SAMPLES:
        node.put("upstreams/api", upstream(80))
        files.append(count_routes(node, kind, file))
        if not can_compare or not files[-1][2] or kind not in ("nginx", "traefik", "kong"):
            continue
        text = keep_only_routing(kind, file.read_text())
        document, report = translate(node, kind, temporary_file("routing", text))
        start_targets(text, open_ports)
        node.replace_config(document)
        with scope():
            try:
                comparisons.append(compare(start_old_gateway(kind, text, certificate), node, ports, text,
                                           Report(document, report)))
            except Failure as error:
                check(options.files, error)
                print(f"  {kind} refuses this file: {error}")
    imported, routes, accepted = map(sum, zip(*files))
    count, listed, silent = map(sum, zip(*comparisons))
    show("\nfiles that a node accepts", f"{accepted} of {len(files)}")
    show("imported routes", f"{imported} of {routes} ({imported / max(routes, 1):.1%})")
    show("requests; listed differences; silent differences", f"{count}; {listed}; {silent}")
    check(not silent and accepted == len(files), "an import is refused, or changes requests silently")


PARTS = [imports]
