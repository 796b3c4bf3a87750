"""Servers behind a node, and nginx to compare a node with."""
import asyncio
import contextlib
import os
import socket
import threading
from typing import NamedTuple

from .nodes import start_node, upstream
from .processes import Process, enter, free_port, temporary_file, temporary_path

# nginx runs as one process, whose CPU time is easy to read. Its defaults for files need root.
NGINX_COMMAND = ("nginx", "-e", "stderr", "-g", "daemon off; master_process off; pid nginx.pid;")
NGINX_FILES = "access_log off;" + "".join(
    f" {kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
NGINX_PROXY = """proxy_http_version 1.1; proxy_set_header Connection "";
    proxy_set_header X-Forwarded-For $remote_addr;"""
NGINX_MODULES = os.environ.get("PHALANX_NGINX_MODULES", "/usr/lib/nginx/modules")
NGINX_LUA = "".join(f'load_module "{NGINX_MODULES}/{name}_module.so";' for name in ("ndk_http", "ngx_http_lua"))


def start_origin(body="x" * 1024, content_type="text/plain", **keywords):
    """Starts a node that answers every request with this body. It is fast enough for any load."""
    origin = start_node(**keywords)
    origin.put("routes/all", {"respond": {"status": 200, "headers": {"content-type": content_type}, "body": body}})
    return origin


def start_proxy(origin, *options, **keywords):
    """Starts a node whose route `all` forwards all requests to the upstream `origin`."""
    node = start_node(*options, **keywords)
    node.apply(upstreams={"origin": upstream(origin.port)}, routes={"all": {"upstream": "origin"}})
    return node


def run_nginx(config, program=NGINX_COMMAND[0]):
    """Starts nginx with a whole config, in a folder of its own."""
    folder = temporary_path("nginx")
    folder.mkdir()
    # As root, nginx would give its folders to a user that can't exist in a user namespace.
    user = "user root;" if os.geteuid() == 0 else ""
    return Process(program, *NGINX_COMMAND[1:], "-p", folder, "-c", temporary_file("nginx.conf", user + config))


def start_nginx(server, http="", origin=None, listen=""):
    """Starts nginx with Lua and one server on a free `port`. It may proxy to `http://origin`."""
    port = free_port()
    keepalive = "keepalive_requests 1000000000;"
    if origin:
        http += f"upstream origin {{ server 127.0.0.1:{origin.port}; keepalive 256; {keepalive} }} {NGINX_PROXY}"
    nginx = run_nginx(f"""
        {NGINX_LUA}
        events {{ worker_connections 2048; }}
        http {{ {NGINX_FILES} {keepalive} {http}
          server {{ listen 127.0.0.1:{port} {listen}; {server} }}
        }}""")
    nginx.port = port
    nginx.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return nginx


def start_name_server(address_of, port):
    """Answers each DNS query with the IPv4 address `address_of(name)`, and a TTL of 600 s.

    If the address is None, the query gets no answer.
    """
    listener = socket.socket(type=socket.SOCK_DGRAM)
    listener.bind(("127.0.0.1", port))

    def serve():
        while True:
            query, client = listener.recvfrom(512)
            labels, at = [], 12
            while query[at]:
                labels.append(query[at + 1:at + 1 + query[at]].decode())
                at += query[at] + 1
            if address := address_of(".".join(labels)):
                answer = b"\xc0\x0c\0\1\0\1" + (600).to_bytes(4, "big") + b"\0\4" + socket.inet_aton(address)
                is_ipv4 = query[at + 2] == 1
                head = query[:2] + b"\x81\x80\0\1\0" + bytes([is_ipv4]) + b"\0\0\0\0"
                listener.sendto(head + query[12:at + 5] + answer * is_ipv4, client)

    threading.Thread(target=serve, daemon=True).start()


class Request(NamedTuple):
    """A request to a `Backend`. Names of headers are in lower case."""
    path: str
    headers: dict
    body: bytes
    reader: asyncio.StreamReader
    local_address: tuple


class Backend:
    """An HTTP/1.1 server in a thread. The coroutine `respond` returns status, headers and body."""

    def __init__(self, respond, address=("127.0.0.1", 0), tls=None):
        self.respond, self.tls, self._writers = respond, tls, set()
        listener = socket.create_server(address)
        self.port = listener.getsockname()[1]
        enter(self._running(listener))

    def stop(self):
        """Closes the port and all connections, like a process that is killed."""
        async def close():
            self._server.close()
            for writer in self._writers:
                writer.transport.abort()

        asyncio.run_coroutine_threadsafe(close(), self._server.get_loop()).result()

    @contextlib.contextmanager
    def _running(self, listener):
        loop = asyncio.new_event_loop()
        starting = asyncio.start_server(self._serve, sock=listener, backlog=4096, ssl=self.tls)
        self._server = loop.run_until_complete(starting)
        # Requests that are never answered would be reported when the loop is destroyed.
        loop.set_exception_handler(lambda _, event: "exception" in event and loop.default_exception_handler(event))
        threading.Thread(target=loop.run_forever, daemon=True).start()
        try:
            yield
        finally:
            loop.call_soon_threadsafe(loop.stop)

    async def _serve(self, reader, writer):
        self._writers.add(writer)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")[:-2]
                headers = {name.lower(): value.strip() for name, value in (line.split(":", 1) for line in lines)}
                body = await reader.readexactly(int(headers.get("content-length", 0)))
                request = Request(first.split()[1], headers, body, reader, writer.get_extra_info("sockname"))
                status, headers, body = await self.respond(request)
                headers = {"content-length": len(body)} | headers
                lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
                writer.write(f"HTTP/1.1 {status} OK\r\n{lines}\r\n".encode() + body)
                await writer.drain()
        self._writers.remove(writer)
        writer.close()
