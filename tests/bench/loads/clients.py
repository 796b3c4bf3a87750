"""The clients of the data plane. Each checks a proxy's response, and returns the load for that proxy."""
import gzip
import math
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, NamedTuple, Self

from harness.client import encode_request
from harness.load import H2load, Load, Result, Wrk
from harness.processes import Process, check, run, temporary_file, temporary_path, until
from harness.sizes import size

CHUNK_BYTES = 16 << 10
CHUNKED = {"transfer-encoding": "chunked"}
# Long enough for the TLS handshakes of a load.
WARM_UP_MS = 250
HUGE = size(16 << 20, 1 << 20)
# About the rate of a proxy that shares two cores with its peer, their clients and the origin.
HUGE_BODIES_PER_S = 20


class Ports(NamedTuple):
    plain: int
    tls: int
    tcp: int
    # The port of the target, if the client is also the target.
    messages: int


class Proxy(NamedTuple):
    name: str
    process: Process
    ports: Ports


class Request(NamedTuple):
    path: str = "/1k"
    headers: dict[str, str] = {}
    body: bytes = b""

    def encode(self) -> bytes:
        if not CHUNKED.items() <= self.headers.items():
            return encode_request(self.path, self.headers, self.body)
        chunks = [self.body[at:at + CHUNK_BYTES] for at in range(0, len(self.body), CHUNK_BYTES)]
        head = encode_request(self.path, self.headers).replace(b"GET", b"POST", 1)
        return head + b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])

    def options(self, body_option: str, file_prefix: str = "") -> list[str]:
        """Returns the options of curl or h2load for the headers and the body."""
        headers = [f"-H{name}: {value}" for name, value in self.headers.items()]
        return headers + ([body_option, f"{file_prefix}{temporary_file('body', self.body)}"] if self.body else [])


class HugeBodies(H2load):
    """Sends a fixed number of requests. At the end of a time, a large part of the work would be unfinished."""

    def command(self, seconds: float) -> list[str]:
        count = self.connections * size(math.ceil(seconds * HUGE_BODIES_PER_S / self.connections), 1)
        return [*super().command(None), f"-n{count}"]


@dataclass(frozen=True)
class Http:
    """Sends `requests` in a random order, and expects this status, length and header.

    `length` is that of the decoded body, or None if each proxy has its own page for the status.
    """
    requests: list[Request] = field(default_factory=lambda: [Request()])
    status: int = 200
    length: int | None = 1024
    header: str = ""
    listener: Literal["plain", "tls", "tcp"] = "plain"
    connections: int = 32
    # Concurrent requests of an HTTP/2 connection, or 0 for HTTP/1.1.
    streams: int = 0

    def start(self, proxy: Proxy) -> Load:
        scheme = "https" if self.listener == "tls" else "http"
        url = f"{scheme}://localhost:{getattr(proxy.ports, self.listener)}"
        # Some responses come only after others: a hit of the cache, or the refusal of a limit.
        until(lambda: self._check_response(proxy.name, url), seconds=20)

        request = self.requests[0]
        url = url.replace("localhost", "127.0.0.1")
        is_huge = HUGE in (self.length, len(request.body))
        keeps_tls = self.listener == "tls" and request.headers.get("connection") != "close"
        if not (self.streams or keeps_tls or is_huge):
            return Wrk(proxy.process, [each.encode() for each in self.requests], url, self.connections)
        protocol = f"-m{self.streams}" if self.streams else "--h1"
        options = protocol, "--tls13-ciphers=TLS_AES_128_GCM_SHA256", *request.options("-d")
        url += request.path
        if is_huge:
            return HugeBodies(proxy.process, *options, url=url, connections=self.connections)
        return H2load(proxy.process, *options, url=url, connections=self.connections, warm_up_ms=WARM_UP_MS)

    def _check_response(self, name: str, url: str) -> bool:
        request, path = self.requests[0], temporary_path("response")
        request = request._replace(headers={"host": "bench.test", "expect": ""} | request.headers)
        head = run("curl", "--silent", "--show-error", "--insecure", "--ipv4", "--noproxy", "*",
                   "--http2-prior-knowledge" if self.streams else "--http1.1", "--dump-header", "-",
                   "--output", path, *request.options("--data-binary", "@"), url + request.path).stdout.lower()
        body = path.read_bytes() if path.exists() else b""
        if "content-encoding: gzip" in head:
            body = gzip.decompress(body)
        is_expected = int(head.split()[1]) == self.status and self.length in (None, len(body)) and self.header in head
        check(is_expected, f"{name} has an unexpected response with {len(body)} bytes:\n{head}{body[:300]}")
        return True

    def check_result(self, result: Result) -> None:
        if self.status < 400:
            result.checked()
        else:
            # The slowest limit of nginx admits a request each minute.
            check(abs(result.requests - result.failed) <= 1, f"not all requests were refused: {result}")


class MessageLoad(Load):
    """Runs `messages.py`, which keeps its streams from one round to the next."""

    def __init__(self, proxy: Proxy, kind: str, streams: int) -> None:
        self.server = proxy.process
        self.process = Process(sys.executable, Path(__file__).with_name("messages.py"), kind, proxy.ports.plain,
                               proxy.ports.messages, size(streams, 1), stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def start(self, seconds: float) -> Self:
        self.cpu_before_us = self.server.cpu_us()
        print(size(seconds, 0), file=self.process.popen.stdin, flush=True)
        return self

    def wait(self) -> Result:
        line = self.process.popen.stdout.readline()
        check(line, f"{self.process.command} has failed")
        return Result(int(line), 0, (self.server.cpu_us() - self.cpu_before_us) / int(line))


@dataclass(frozen=True)
class Messages:
    """Messages of 100 bytes on open streams. The client itself checks each of them."""
    kind: Literal["websocket", "events", "grpc"]
    streams: int = 32

    def start(self, proxy: Proxy) -> Load:
        return MessageLoad(proxy, self.kind, self.streams)

    def check_result(self, result: Result) -> None:
        result.checked()
