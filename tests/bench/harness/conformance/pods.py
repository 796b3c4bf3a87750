"""Stands in for the suite's pods: servers that say who they are, and what they have received."""
import base64
import concurrent.futures
import contextlib
import hashlib
import http.server
import itertools
import json
import socket
import socketserver
import ssl
import threading
import time
import urllib.parse

import grpc

from ..backends import NGINX_FILES, run_nginx
from ..processes import enter, temporary_file

HTTP_PORT, H2C_PORT, TLS_PORT = 3000, 3001, 8443
# From RFC 6455.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

addresses = (f"10.99.{1 + number // 250}.{1 + number % 250}" for number in itertools.count())


class Pod:
    """The one pod of a Deployment. `secrets` has the data of the Secrets. `paths` has those of its requests."""

    def __init__(self, deployment, secrets):
        template, self.namespace = deployment["spec"]["template"], deployment["metadata"]["namespace"]
        self.name = deployment["metadata"]["name"] + "-0-0"
        self.labels, self.address, self.paths = template["metadata"]["labels"], next(addresses), []
        variables = {variable["name"] for variable in template["spec"]["containers"][0].get("env", ())}
        if "GRPC_ECHO_SERVER" in variables:
            self.serve_grpc()
            return
        self.serve(HTTP_PORT, HttpEcho)
        for volume in template["spec"].get("volumes", ()):
            if "secret" in volume:
                context = tls_context(secrets[self.namespace, volume["secret"]["secretName"]])
                self.serve(TLS_PORT, LineEcho if "TCP_ECHO_SERVER" in variables else HttpEcho, context)

    def identity(self):
        return {"pod": self.name, "namespace": self.namespace}

    def serve(self, port, handler, context=None):
        server = enter(Server((self.address, port), handler))
        server.pod, server.context = self, context
        threading.Thread(target=server.accept_all, daemon=True).start()

    def serve_grpc(self):
        pod = self

        class Echo(grpc.GenericRpcHandler):
            def service(self, call):
                answer = json.dumps(pod.identity() | {"path": call.method}).encode()
                return grpc.unary_unary_rpc_method_handler(lambda *_: answer)

        server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), [Echo()])
        server.add_insecure_port(f"{self.address}:{HTTP_PORT}")
        server.start()
        enter(contextlib.ExitStack()).callback(server.stop, None)


def start_h2c():
    """Gives all pods a port that accepts only HTTP/2 without TLS."""
    nginx = run_nginx(f"""events {{}} http {{ {NGINX_FILES} server {{ listen {H2C_PORT} http2; location / {{
        if ($server_protocol != HTTP/2.0) {{ return 400; }}
        proxy_set_header Host $http_host; proxy_pass http://$server_addr:{HTTP_PORT}; }} }} }}""")
    nginx.wait_until(lambda: socket.create_connection(("127.0.0.1", H2C_PORT)).close() is None)


def tls_context(secret):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(temporary_file("pod.pem", secret["tls.crt"] + secret["tls.key"]))
    context.sni_callback = lambda connection, name, _: setattr(connection, "sni", name)
    return context


class Server(socketserver.ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 128

    def accept_all(self):
        with contextlib.suppress(OSError):
            while True:
                self.process_request(*self.get_request())

    def finish_request(self, request, client_address):
        # Some tests expect that the gateway refuses the certificate, or stops waiting.
        with contextlib.suppress(OSError):
            with self.context.wrap_socket(request, server_side=True) if self.context else request as connection:
                super().finish_request(connection, client_address)


class LineEcho(socketserver.StreamRequestHandler):
    """Speaks first, and then answers each line."""

    def handle(self):
        self.wfile.write(b"hello\n")
        for _ in self.rfile:
            self.wfile.write(json.dumps(self.server.pod.identity() | {"sni": self.request.sni}).encode() + b"\n")


class HttpEcho(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def echo(self):
        if self.path == "/ws":
            self.echo_websocket()
            return
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.pod.paths.append(self.path)
        for delay in urllib.parse.parse_qs(self.path.partition("?")[2]).get("delay", ()):
            time.sleep(float(delay[:-2]) / 1000 if delay.endswith("ms") else float(delay[:-1]))
        body = json.dumps(self.server.pod.identity() | {
            "method": self.command, "path": self.path, "host": self.headers["host"],
            "sni": getattr(self.request, "sni", None), "headers": self.headers.items()}).encode()
        self.send_response(200)
        for header in filter(None, self.headers.get("x-echo-set-header", "").split(",")):
            self.send_header(*header.strip().split(":", 1))
        self.send_header("content-type", "application/json")
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = echo

    def echo_websocket(self):
        """Returns each frame. Frames must be shorter than 126 bytes."""
        digest = hashlib.sha1((self.headers["sec-websocket-key"] + WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("connection", "upgrade")
        self.send_header("upgrade", "websocket")
        self.send_header("sec-websocket-accept", base64.b64encode(digest).decode())
        self.end_headers()
        self.close_connection = True
        while head := self.rfile.read(6):
            payload = bytes(a ^ b for a, b in zip(self.rfile.read(head[1] & 0x7F), itertools.cycle(head[2:])))
            self.wfile.write(bytes([head[0], len(payload)]) + payload)
