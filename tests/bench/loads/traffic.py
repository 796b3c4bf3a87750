"""The loads of the data plane. Unless a load says otherwise, 32 clients get 1 KiB over plain HTTP/1.1."""
import gzip
import random
from collections.abc import Iterator
from dataclasses import replace

from harness.addresses import BEHIND_PROXY, coming_from, generate_client, generate_networks, write_list
from harness.bans import ban
from harness.nodes import WAIT, Node, many_routes
from harness.sites import read_scripts, write_folder
from harness.sizes import size

from .clients import CHUNKED, HUGE, Http, Messages, Request
from .servers import FORWARDED, GRPC_MESSAGE, NEW_FILE, PASS, PROXY_HEADERS, Traffic

CLOSE = {"connection": "close"}
GZIP = {"accept-encoding": "gzip"}
REAL_IP = "set_real_ip_from 127.0.0.1; real_ip_header X-Forwarded-For;"


def send(path: str = "/1k", headers: dict[str, str] | None = None, body: bytes = b"", **fields: object) -> Http:
    """Returns a client with one request."""
    return Http([Request(path, headers or {}, body)], **fields)


def protocols() -> Iterator[Traffic]:
    yield Traffic("HTTP/1.1")
    yield Traffic("HTTP/1.1, TLS", Http(listener="tls", connections=16))
    yield Traffic("HTTP/2", Http(streams=10, connections=8))
    yield Traffic("HTTP/2, TLS", Http(listener="tls", streams=10, connections=8))
    yield Traffic("a new connection for each request", send(headers=CLOSE))
    yield Traffic("TLS handshakes", send(headers=CLOSE, listener="tls", connections=8), is_in_mean=False)

    call = send("/bench.Echo/Unary", {"content-type": "application/grpc", "te": "trailers"}, GRPC_MESSAGE,
                length=len(GRPC_MESSAGE), header="grpc-status: 0", streams=10, connections=8)
    yield Traffic("gRPC, unary", call, {"upstream": "grpc"}, location="grpc_pass grpc://grpc;")
    to_messages = {"upstream": "messages"}
    yield Traffic("gRPC, messages of a stream", Messages("grpc"), to_messages, location="grpc_pass grpc://messages;")
    yield Traffic("WebSocket messages", Messages("websocket"), to_messages, location=f"""{FORWARDED}
        proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade; proxy_pass http://messages;""")
    yield Traffic("event streams", Messages("events"), to_messages,
                  location="proxy_buffering off; proxy_pass http://messages;")

    tcp = {"tcp_routes": {"all": {"listeners": ["bench"], "upstream": "origin"}}}
    yield Traffic("TCP route, 1 KiB", Http(listener="tcp"), sections=tcp)
    yield Traffic("TCP route, 16 MiB", send("/huge", length=HUGE, listener="tcp", connections=2), sections=tcp)


def sizes() -> Iterator[Traffic]:
    large, huge = send("/256k", length=256 << 10, connections=8), send("/huge", length=HUGE, connections=2)
    yield Traffic("download of 256 KiB", large)
    yield Traffic("download of 256 KiB, HTTP/2, TLS", replace(large, listener="tls", streams=2))
    yield Traffic("download of 256 KiB, chunked",
                  send("/chunked/256k", length=256 << 10, header="transfer-encoding: chunked", connections=8))
    yield Traffic("download of 16 MiB", huge)
    yield Traffic("download of 16 MiB, TLS", replace(huge, listener="tls"))

    yield Traffic("upload of 16 KiB", send("/upload", body=bytes(16 << 10)))
    yield Traffic("upload of 16 KiB, HTTP/2, TLS",
                  send("/upload", body=bytes(16 << 10), listener="tls", streams=4, connections=8))
    yield Traffic("upload of 256 KiB, chunked", send("/upload", CHUNKED, bytes(256 << 10), connections=8))
    yield Traffic("upload of 16 MiB", send("/upload", body=bytes(HUGE), connections=2))

    yield Traffic("60 headers", send(headers={f"x-field-{n}": f"value number {n}" for n in range(60)}))
    yield Traffic("headers of 8 KiB", send(headers={"cookie": "id=" + "c" * 6_000, "x-token": "t" * 2_000}))


def routing() -> Iterator[Traffic]:
    count = size(10_000, 20)
    requests = [Request(f"/p{n % 10}/x", {"host": f"r{n // 10}.test"}) for n in range(count)]
    locations = "".join(f"location /p{n} {{ {PASS} }}" for n in range(10))
    servers = "".join(f"server {{ listen 127.0.0.1:PORT; server_name r{n}.test; {locations} }}"
                      for n in range(count // 10))
    yield Traffic("10,000 routes", Http(requests), sections={"routes": many_routes(count)},
                  location="return 404;", http=servers)

    patterns = [f"/repos/[^/]+/[0-9]+/res{n}" for n in range(size(100, 3))]
    routes = {f"r{n}": {"match": [{"path": {"regex": pattern}}], "upstream": "origin"}
              for n, pattern in enumerate(patterns)}
    yield Traffic("100 regex routes", Http([Request(f"/repos/a/7/res{n}") for n in range(len(patterns))]),
                  sections={"routes": routes}, location="return 404;",
                  server="".join(f"location ~ ^{pattern}$ {{ {PASS} }}" for pattern in patterns))
    yield Traffic("404 without a route", Http(status=404, length=None), {"hosts": ["a.test"], "upstream": "origin"},
                  location="return 404;", is_in_mean=False)

    yield Traffic("redirect", Http(status=301, length=None, header="location: https://new.test/1k"),
                  {"redirect": {"status": 301, "scheme": "https", "host": "new.test"}},
                  location="return 301 https://new.test$request_uri;")
    body = "x" * 1024
    yield Traffic("respond", route={"respond": {"status": 200, "body": body}}, location=f"return 200 {body};")
    yield Traffic("balancing over 4 targets", route={"upstream": "pool"}, location="proxy_pass http://pool;")
    yield Traffic("mirror", route={"upstream": "origin", "mirror": [{"upstream": "pool"}]},
                  location=f"mirror /copy; {PASS}",
                  server="location = /copy { internal; proxy_pass http://pool$request_uri; }")


def addresses() -> Iterator[Traffic]:
    served = Http([Request(headers=coming_from(generate_client())) for _ in range(size(5_000, 2))])

    def deny(name: str, client: Http, networks: list[str], listed: list, **fields: object) -> Traffic:
        # `geo` is a tree, while nginx tries the lines of `deny` one by one.
        geo = f"{REAL_IP} geo $is_denied {{ {''.join(f'{network} 1;' for network in networks)} }}"
        return Traffic(name, client, policies={"ip": {"type": "ip", "deny": listed}}, node_options=BEHIND_PROXY,
                       location=f"if ($is_denied) {{ return 403; }} {PASS}", http=geo, **fields)

    few, many = generate_networks(size(3_000, 10)), generate_networks(size(100_000, 10))
    yield deny("`ip` with 3,000 networks", served, few, few)
    yield deny("403 of `ip`", send(headers=coming_from(few[0]), status=403, length=None), few[:1], few[:1])
    yield deny("address list with 100,000 networks", served, many, [{"list": "drop"}],
               store=lambda node: node.gwctl("address-list", "set", "drop", write_list(many)))
    yield Traffic("bans", served, policies={"ban": ban(failures=[401])}, node_options=BEHIND_PROXY, haproxy="""
        stick-table type ipv6 size 100k expire 10m store http_err_rate(10m)
        http-request track-sc0 req.hdr_ip(x-forwarded-for)
        http-request deny deny_status 429 if { sc_http_err_rate(0) ge 10 }""")

    def limit(name: str, client: Http, allowed: dict, rate: str, burst: str = "") -> Traffic:
        policy = {"type": "rate-limit", "by": "address", "headers": False, "limit": allowed}
        return Traffic(name, client, policies={f"limit-{client.status}": policy}, node_options=BEHIND_PROXY,
                       location=f"limit_req zone=clients {burst}; {PASS}",
                       http=f"{REAL_IP} limit_req_zone $binary_remote_addr zone=clients:10m rate={rate};")

    yield limit("rate limit by address", served, {"requests": 10**9, "per": "1m"}, "1000000r/s", "burst=100000 nodelay")
    yield limit("429 of a rate limit", send(headers=coming_from("198.18.0.1"), status=429, length=None),
                {"requests": 1, "per": "1h"}, "1r/m", "; limit_req_status 429")


def api_keys() -> Iterator[Traffic]:
    keys = {f"c{n}": f"bench-{random.randbytes(16).hex()}" for n in range(size(200, 2))}
    consumers = dict.fromkeys(keys, {})

    def store_keys(node: Node) -> None:
        node.apply(consumers=consumers)
        for consumer, key in keys.items():
            node.call("POST", f"/v1/keys?{WAIT}", {"consumer": consumer, "import": key})

    known = Traffic(
        "API keys", Http([Request(headers={"x-api-key": key}) for key in keys.values()]),
        policies={"keys": {"type": "api-key", "allow": "all"}}, sections={"consumers": consumers}, store=store_keys,
        http=f"map $http_x_api_key $consumer {{ {''.join(f'{key} {name};' for name, key in keys.items())} }}",
        location=f"""if ($consumer = "") {{ return 401; }} {PROXY_HEADERS}
            proxy_set_header X-Consumer $consumer; proxy_set_header X-Api-Key ""; {PASS}""")
    yield known
    yield replace(known, name="401 for a wrong API key",
                  client=send(headers={"x-api-key": "bench-" + "0" * 32}, status=401, length=None))


def policies() -> Iterator[Traffic]:
    page = "https://shop.test"
    yield Traffic("CORS", send(headers={"origin": page}, header=f"access-control-allow-origin: {page}"),
                  policies={"cors": {"type": "cors", "origins": [page]}},
                  http=f"map $http_origin $allowed {{ {page} $http_origin; }}",
                  location=f"add_header Access-Control-Allow-Origin $allowed; add_header Vary Origin; {PASS}")

    added = {f"x-added-{n}": f"value-{n}" for n in range(3)}
    changes = {"upstream": "origin", "request": {"headers": {"set": added, "remove": ["x-debug"]}},
               "response": {"headers": {"set": added, "remove": ["etag"]}}}
    directives = "".join(f"proxy_set_header {name} {text}; add_header {name} {text};" for name, text in added.items())
    yield Traffic("header changes", send(headers={"x-debug": "1"}, header="x-added-2: value-2"), changes,
                  location=f'{PROXY_HEADERS} {directives} proxy_set_header X-Debug ""; proxy_hide_header ETag; {PASS}')

    yield Traffic("forward-auth",
                  policies={"auth": {"type": "forward-auth", "upstream": "pool", "path": "/auth", "take": ["x-user"]}},
                  location=f"""auth_request /auth; auth_request_set $user $upstream_http_x_user;
                      {PROXY_HEADERS} proxy_set_header X-User $user; {PASS}""",
                  server=f"""location = /auth {{ internal; {PROXY_HEADERS} proxy_pass_request_body off;
                      proxy_set_header X-Forwarded-Method $request_method; proxy_set_header X-Forwarded-Host $host;
                      proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Uri $request_uri;
                      proxy_pass http://pool; }}""")
    yield Traffic("access log", node_options=("--access-log", NEW_FILE),
                  server="access_log access.log combined buffer=64k flush=1s;")
    yield Traffic("gzip of 100 KiB of JSON",
                  send("/100k.json", GZIP, length=100 << 10, header="content-encoding: gzip", connections=4),
                  policies={"gzip": {"type": "compress", "levels": {"gzip": 5}}},
                  server="gzip on; gzip_comp_level 5; gzip_types application/json; gzip_vary on;")


def stored_bodies() -> Iterator[Traffic]:
    for name, client in ("1 KiB", Http()), ("256 KiB", send("/256k", length=256 << 10, connections=8)):
        yield Traffic(f"cache hit of {name}", replace(client, header="; hit"),
                      policies={"pages": {"type": "cache", "ttl": "1h"}},
                      http="proxy_cache_path cache keys_zone=pages:1m;",
                      location=f"""proxy_cache pages; proxy_cache_valid 1h; proxy_buffer_size 4k;
                          add_header Cache-Status "nginx; $upstream_cache_status"; {PASS}""")

    files = {"small.js": read_scripts(4 << 10), "large.js": read_scripts(300 << 10), "huge.bin": random.randbytes(HUGE)}
    folder, nginx_folder = write_folder(files), write_folder(files | {"large.js.gz": gzip.compress(files["large.js"])})
    for name, client in {
        "4 KiB": send("/small.js", length=4 << 10),
        "4 KiB, TLS": send("/small.js", length=4 << 10, listener="tls", connections=16),
        "300 KiB": send("/large.js", length=300 << 10, connections=8),
        "300 KiB as gzip, TLS": send("/large.js", GZIP, length=300 << 10, header="content-encoding: gzip",
                                     listener="tls", connections=8),
        "16 MiB": send("/huge.bin", length=HUGE, connections=2),
    }.items():
        yield Traffic(f"site, {name}", client, {"site": "app"}, location=f"root {nginx_folder}; gzip_static on;",
                      store=lambda node: node.gwctl("site", "set", "app", folder))


def declare_all() -> list[Traffic]:
    groups = protocols, sizes, routing, addresses, api_keys, policies, stored_bodies
    return [traffic for group in groups for traffic in group()]
