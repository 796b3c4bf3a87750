"""The origin, the node and the peers of the data plane, and the declaration of a load."""
import json
import random
import re
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from harness.backends import NGINX_FILES, run_nginx
from harness.nodes import ONE_WORKER, Node, start_node, upstream
from harness.processes import Process, free_port, run, temporary_file, temporary_path
from harness.sites import start_file_server, write_folder

from .clients import HUGE, Http, Messages, Ports, Proxy

GRPC_MESSAGE = b"\0" + (100).to_bytes(4) + b"x" * 100
KEEPALIVE = "keepalive_requests 1000000000;"
SENDFILE = "sendfile on; tcp_nopush on; open_file_cache max=1000;"
# A location with a `proxy_set_header` of its own inherits none, so it must repeat these.
FORWARDED = "proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;"
PROXY_HEADERS = FORWARDED + 'proxy_set_header Connection "";'
PASS = "proxy_pass http://origin;"
# As a value of `node_options`, this stands for the path of a new file.
NEW_FILE = "NEW_FILE"


@dataclass(frozen=True)
class Traffic:
    """A load of the data plane: the client, and the same work for a node and for a peer.

    All proxies have the upstreams `origin`, `pool` (four targets), `grpc` and `messages`.
    """
    name: str
    client: Http | Messages = field(default_factory=Http)
    # The fields of the node's route `all`. It has all `policies`, and by default the upstream `origin`.
    route: dict = field(default_factory=lambda: {"upstream": "origin"})
    policies: dict[str, dict] = field(default_factory=dict)
    # Further sections of the node's config. They replace those that the fields above give.
    sections: dict[str, dict] = field(default_factory=dict)
    node_options: tuple[str, ...] = ()
    # Stores the objects that the config needs, and that no document can have.
    store: Callable[[Node], object] | None = None
    # The directives of nginx in `location /`, in `server`, and in `http`. `PORT` is its plain port.
    location: str = PASS
    server: str = ""
    http: str = ""
    # If nginx can't do the work: the rules of HAProxy's frontend.
    haproxy: str = ""
    is_in_mean: bool = True


class Origin(NamedTuple):
    # Each of them serves the same.
    ports: list[int]
    grpc_port: int


def generate_json(length: int) -> bytes:
    """Returns a list of records, which compresses as the responses of an API do."""
    numbers = random.Random(7)
    words = [numbers.randbytes(numbers.randrange(2, 6)).hex() for _ in range(300)]
    records = [{"id": numbers.getrandbits(30), "name": " ".join(numbers.choices(words, k=3)),
                "price": numbers.randrange(10_000) / 100, "in_stock": numbers.random() < 0.8}
               for _ in range(length // 50)]
    return json.dumps(records).encode()[:length]


def start_origin() -> Origin:
    """Starts nginx with files. Below /upload, it reads the request's body before it responds."""
    origin = Origin([free_port() for _ in range(4)], free_port())
    folder = write_folder({"1k": b"x" * 1024, "256k": random.randbytes(256 << 10), "huge": random.randbytes(HUGE),
                           "100k.json": generate_json(100 << 10), "message": GRPC_MESSAGE})
    listen = "".join(f"listen 127.0.0.1:{port} backlog=4096;" for port in origin.ports)
    # Only a proxy of nginx reads a body, so the origin forwards such requests to itself. `ssi` drops Content-Length.
    start_file_server(origin.ports[0], f"""
        {KEEPALIVE} {SENDFILE} root {folder}; types {{ application/json json; }}
        client_max_body_size 0; client_body_buffer_size 17m; large_client_header_buffers 4 32k;
        upstream self {{ server 127.0.0.1:{origin.ports[0]}; keepalive 256; {KEEPALIVE} }}
        proxy_http_version 1.1; proxy_method GET; proxy_pass_request_body off;
        proxy_set_header Connection ""; proxy_set_header Content-Length "";
        server {{ {listen}
          location / {{ try_files $uri /1k =404; }}
          location /auth {{ add_header x-user ann; return 204; }}
          location /chunked/ {{ alias {folder}/; ssi on; ssi_types *; }}
          location /upload {{ proxy_pass http://self/1k; }}
          location /message {{ default_type application/grpc; }} }}
        server {{ listen 127.0.0.1:{origin.grpc_port} http2; add_trailer grpc-status 0; ssi on; ssi_types *;
          location = /bench.Echo/Unary {{ proxy_pass http://self/message; }} }}""")
    return origin


def allocate_ports() -> Ports:
    return Ports(*(free_port() for _ in Ports._fields))


def start_gateway(node_options: tuple[str, ...], has_io_uring: bool, certificate: tuple[Path, Path]) -> Proxy:
    ports, (chain, key) = allocate_ports(), certificate
    node = start_node(*ONE_WORKER, "--io-uring", "on" if has_io_uring else "off",
                      "--tls-tickets", "off", "--http2-plain", "on",
                      "--proxy-tls", f"127.0.0.1:{ports.tls}", "--tcp", f"bench=127.0.0.1:{ports.tcp}",
                      *(temporary_path("file") if word == NEW_FILE else word for word in node_options),
                      port=ports.plain)
    node.gwctl("certificate", "set", "bench", "--chain", chain, "--key", key, "--default")
    return Proxy("Phalanx", node, ports)


def configure_gateway(gateway: Proxy, traffic: Traffic, origin: Origin) -> None:
    """Replaces the config of the load before."""
    node, http2 = gateway.process, {"protocol": "http2"}
    is_grpc_stream = traffic.client == Messages("grpc")
    upstreams = {"origin": upstream(origin.ports[0]), "pool": upstream(*origin.ports),
                 "grpc": upstream(origin.grpc_port) | http2,
                 "messages": upstream(gateway.ports.messages) | (http2 if is_grpc_stream else {})}
    routes = {"all": traffic.route | {"policies": list(traffic.policies)}}
    document = {"version": 1, "upstreams": upstreams, "policies": traffic.policies, "routes": routes}
    # A consumer with a key can't be pruned.
    for key in node.call("GET", "/v1/keys?limit=1000")["items"]:
        node.call("DELETE", f"/v1/keys/{key['name']}")
    if traffic.store:
        traffic.store(node)
    node.replace_config(json.dumps(document | traffic.sections))


def read_version(program: Path) -> str:
    """Returns the version of nginx or HAProxy."""
    done = run(program, "-v")
    return re.search(r"\d+\.\d+\.\d+", done.stdout + done.stderr)[0]


def wait_for_peer(name: str, process: Process, ports: Ports) -> Proxy:
    process.wait_until(lambda: socket.create_connection(("127.0.0.1", ports.plain)).close() is None)
    return Proxy(name, process, ports)


def start_nginx(program: Path, traffic: Traffic, origin: Origin, certificate: tuple[Path, Path]) -> Proxy:
    ports, (chain, key) = allocate_ports(), certificate
    targets = {"origin": origin.ports[:1], "pool": origin.ports, "grpc": [origin.grpc_port],
               "messages": [ports.messages]}
    upstreams = "".join(f"upstream {name} {{ {''.join(f'server 127.0.0.1:{port};' for port in listed)}"
                        f" keepalive 512; {KEEPALIVE} }}" for name, listed in targets.items())
    client, module, stream = traffic.client, "", ""
    has_http2 = client.kind == "grpc" if isinstance(client, Messages) else client.streams > 0
    protocol = "http2" if has_http2 else ""
    if "tcp_routes" in traffic.sections:
        module = f"load_module {program.resolve().parents[1]}/lib/nginx/modules/ngx_stream_module.so;"
        stream = f"""stream {{ server {{ listen 127.0.0.1:{ports.tcp}; proxy_buffer_size 256k;
            proxy_pass 127.0.0.1:{origin.ports[0]}; }} }}"""

    # Bodies stream through large buffers, and never go to a file.
    nginx = run_nginx(f"""
        {module} error_log stderr crit; pcre_jit on;
        events {{ worker_connections 4096; }}
        {stream}
        http {{ {NGINX_FILES} {KEEPALIVE} {SENDFILE} {PROXY_HEADERS} {upstreams}
          proxy_http_version 1.1; proxy_buffer_size 64k; proxy_buffers 8 64k; proxy_max_temp_file_size 0;
          proxy_request_buffering off; client_max_body_size 0; client_body_buffer_size 256k;
          large_client_header_buffers 4 32k; server_names_hash_max_size 16384; map_hash_bucket_size 128;
          server {{ listen 127.0.0.1:{ports.plain} backlog=4096 {protocol};
            listen 127.0.0.1:{ports.tls} ssl {protocol};
            ssl_certificate {chain}; ssl_certificate_key {key}; ssl_protocols TLSv1.3; ssl_session_tickets off;
            {traffic.server} location / {{ {traffic.location} }} }}
          {traffic.http.replace("PORT", str(ports.plain))}
        }}""", program)
    return wait_for_peer(f"nginx {read_version(program)}", nginx, ports)


def start_haproxy(program: Path, traffic: Traffic, origin: Origin) -> Proxy:
    ports = allocate_ports()
    haproxy = Process(program, "-db", "-f", temporary_file("haproxy.cfg", f"""
        global
          nbthread 1
          maxconn 1024
        defaults
          mode http
          timeout connect 5s
          timeout client 75s
          timeout server 75s
          option forwardfor
          http-reuse always
        frontend clients
          bind 127.0.0.1:{ports.plain}
          {traffic.haproxy}
          default_backend origin
        backend origin
          server origin 127.0.0.1:{origin.ports[0]}\n"""))
    return wait_for_peer(f"HAProxy {read_version(program)}", haproxy, ports)
