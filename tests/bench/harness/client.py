"""Sends single requests. `load.py` sends many."""
import http.client
import json
import socket
import ssl

from .processes import check

TIMEOUT_S = 120
AS_JSON = {"content-type": "application/json"}


def insecure_tls():
    """Returns a TLS context that accepts every certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def encode_request(path="/", headers=None, body=None):
    """Returns the bytes of a GET request, or of a POST request if there is a body."""
    body = body.encode() if isinstance(body, str) else body or b""
    headers = {"host": "bench.test"} | (headers or {}) | ({"content-length": len(body)} if body else {})
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\n{lines}\r\n".encode() + body


class Client(http.client.HTTPConnection):
    """An HTTP/1.1 connection to a port of `ip`, or to the path of a Unix socket."""

    def __init__(self, address, tls_name=None, ip="127.0.0.1"):
        super().__init__("127.0.0.1", timeout=TIMEOUT_S)
        self.address, self.tls_name, self.ip = address, tls_name, ip

    def connect(self):
        if isinstance(self.address, int):
            connection = socket.create_connection((self.ip, self.address), TIMEOUT_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        else:
            connection = socket.socket(socket.AF_UNIX)
            connection.connect(str(self.address))
            connection.settimeout(TIMEOUT_S)
        if self.tls_name:
            connection = insecure_tls().wrap_socket(connection, server_hostname=self.tls_name)
        self.sock = connection

    def send_request(self, path="/", headers=None, body=None, method=None):
        """Returns the response, with its `body`. The default method is GET, or POST with a body."""
        self.request(method or ("POST" if body else "GET"), path, body, headers or {})
        response = self.getresponse()
        response.body = response.read()
        return response

    def send_encoded(self, request):
        """Like `send_request`, for the bytes from `encode_request`."""
        self.send(request)
        response = http.client.HTTPResponse(self.sock)
        response.begin()
        response.body = response.read()
        return response

    def status(self, *request):
        return self.send_request(*request).status

    def fetch(self, path="/", headers=None, body=None, method=None):
        """Returns the body of the response. Fails unless the status is 2xx."""
        response = self.send_request(path, headers, body, method)
        check(response.status < 300, f"{path}: {response.status} {response.body[:500]}")
        return response.body

    def call(self, method, path, body=None):
        """Sends and returns JSON."""
        content = self.fetch(path, AS_JSON, None if body is None else json.dumps(body), method)
        return json.loads(content) if content else None
