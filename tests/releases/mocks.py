"""The outside servers of a recording. Their threads end with the script."""

import base64
import json
import socket
import struct
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from nodes import HOST, run

TYPE_A = 1
DNS_HEADER_BYTES = 12


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Dns:
    """A name server that has one IPv4 address for each name in `addresses`."""

    def __init__(self, addresses: dict[str, str]) -> None:
        self.addresses = addresses
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((HOST, 0))
        self.address = f"{HOST}:{self.socket.getsockname()[1]}"
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            self.socket.sendto(self.respond(query), client)

    def respond(self, query: bytes) -> bytes:
        """Builds the response to a query (RFC 1035, section 4.1). Its TTL is one second."""
        labels = []
        offset = DNS_HEADER_BYTES
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
            offset += 1 + length
        question = query[DNS_HEADER_BYTES : offset + 5]
        (record_type,) = struct.unpack_from("!H", query, offset + 1)

        answer = b""
        address = self.addresses.get(".".join(labels))
        if address and record_type == TYPE_A:
            answer = struct.pack("!HHHIH", 0xC000 | DNS_HEADER_BYTES, TYPE_A, 1, 1, 4) + socket.inet_aton(address)
        return query[:2] + struct.pack("!5H", 0x8180, 1, bool(answer), 0, 0) + question + answer


class Services(ThreadingHTTPServer):
    """An OpenID provider, and a receiver for sinks. The code of a login must be its nonce."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), Handler)
        self.address = f"{HOST}:{self.server_port}"
        self.issuer = f"http://{self.address}"
        self.accepts_logs = True
        run("openssl", "genrsa", "-out", "provider.pem", "2048")
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def keys(self) -> dict[str, Any]:
        modulus = run("openssl", "rsa", "-in", "provider.pem", "-noout", "-modulus").split("=")[1]
        return {"keys": [{"kty": "RSA", "kid": "a1", "e": "AQAB", "n": encode(bytes.fromhex(modulus))}]}

    def token(self, **more_claims: str) -> str:
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": "a1", "sub": "ana", "iat": now, "exp": now + 3600, **more_claims}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "a1"}, claims))
        run("openssl", "dgst", "-sha256", "-sign", "provider.pem", "-out", "signature", text=signed)
        return f"{signed}.{encode(Path('signature').read_bytes())}"


class Handler(BaseHTTPRequestHandler):
    server: Services

    def do_GET(self) -> None:
        issuer = self.server.issuer
        discovery = {
            "issuer": issuer,
            "jwks_uri": f"{issuer}/keys",
            "authorization_endpoint": f"{issuer}/authorize",
            "token_endpoint": f"{issuer}/token",
        }
        self.respond(200, self.server.keys() if self.path == "/keys" else discovery)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/token":
            token = self.server.token(nonce=parse_qs(body.decode())["code"][0])
            self.respond(200, {"id_token": token, "access_token": "a1", "token_type": "Bearer"})
        elif self.path == "/v1/logs" and not self.server.accepts_logs:
            self.respond(503, {})
        else:
            self.respond(200, {})

    def respond(self, status: int, document: dict[str, Any]) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_parts: object) -> None:
        """Keeps the output of the script free of requests."""
