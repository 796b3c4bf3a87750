"""The CPU time for a request with an external processor (`ext-proc`), compared with Envoy.

Both proxies have one worker, write no access log, and use the same processor and origin. Only the CPU
time of the proxies counts. The processor adds a header to each request and to each response. It has
fixed answers and no gRPC library, because a slow processor would leave the proxies mostly idle.
"""
import collections
import contextlib
import shutil
import socket
import struct
import threading

from harness import envoy
from harness.backends import Backend, start_origin, start_proxy
from harness.client import Client, encode_request
from harness.load import Comparison, Wrk, add_comparison_options
from harness.nodes import ONE_WORKER, upstream
from harness.processes import check, enter, free_port, scope

BODY = b"x" * 4096
# The title, the mode for requests, and the body.
CASES = [("no processor", None, None), ("headers", "headers", None), ("buffered body of 4 KiB", "buffered", BODY)]

# HTTP/2 (RFC 9113), and two header blocks in HPACK (RFC 7541).
PREFACE_BYTES, WINDOW_BYTES = 24, 1 << 30
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEAD = struct.Struct(">IBI")
RESPONSE_HEAD, TRAILERS = b"\x88\x0f\x10\x10application/grpc", b"\x00\x0bgrpc-status\x010"
# The numbers of the fields of `ProcessingRequest`. In `ProcessingResponse`, each number is one less.
REQUEST_HEADERS, RESPONSE_HEADERS, REQUEST_BODY = 2, 3, 4


def add_options(parser):
    parser.add_argument("--envoy", default=shutil.which("envoy"), metavar="BINARY", help="default: from PATH")
    add_comparison_options(parser, rounds=10, seconds=2)


def frame(kind, flags, stream, payload=b""):
    return FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def field(number, content):
    """Encodes a field of Protocol Buffers with less than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


def encode_answer(kind, header=None):
    """Returns the gRPC message that lets the exchange continue, and sets a header to `yes`."""
    mutation = field(2, field(1, field(1, field(1, header) + field(3, b"yes")))) if header else b""
    message = field(kind - 1, field(1, mutation))
    return struct.pack(">BI", 0, len(message)) + message


ANSWERS = {REQUEST_HEADERS: encode_answer(REQUEST_HEADERS, b"x-request-checked"),
           RESPONSE_HEADERS: encode_answer(RESPONSE_HEADERS, b"x-response-checked"),
           REQUEST_BODY: encode_answer(REQUEST_BODY)}


class Processor:
    """An external processor in threads. `messages` counts the messages of each kind."""

    def __init__(self, ip="127.0.0.1"):
        self.listener, self.messages = enter(socket.create_server((ip, 0))), collections.Counter()
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self.listener.accept()[:1], daemon=True).start()

    def _serve(self, connection):
        with connection, contextlib.suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.recv(PREFACE_BYTES, socket.MSG_WAITALL)
            connection.sendall(frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES)))
            streams, unread, data_bytes = {}, b"", 0
            while received := connection.recv(1 << 18):
                unread, at, output = unread + received, 0, []
                while at + FRAME_HEAD.size <= len(unread):
                    length_and_kind, flags, stream = FRAME_HEAD.unpack_from(unread, at)
                    (length, kind), start = divmod(length_and_kind, 256), at + FRAME_HEAD.size
                    if start + length > len(unread):
                        break
                    at = start + length
                    data_bytes += length if kind == DATA else 0
                    output.append(self._answer(streams, kind, flags, stream, unread[start:at]))
                if data_bytes >= WINDOW_BYTES // 2:
                    output.append(frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", data_bytes)))
                    data_bytes = 0
                unread = unread[at:]
                if answers := b"".join(output):
                    connection.sendall(answers)

    def _answer(self, streams, kind, flags, stream, payload):
        """Returns the frames that answer a frame. `streams` has the incomplete message of each stream."""
        if kind == DATA:
            unread, output = streams[stream] + payload, b""
            while len(unread) >= (end := 5 + int.from_bytes(unread[1:5], "big")):
                message_kind, unread = unread[5] >> 3, unread[end:]
                self.messages[message_kind] += 1
                output += frame(DATA, 0, stream, ANSWERS[message_kind])
            streams[stream] = unread
            if flags & END_STREAM:
                del streams[stream]
                output += frame(HEADERS, END_HEADERS | END_STREAM, stream, TRAILERS)
            return output
        if kind == HEADERS:
            streams[stream] = b""
            return frame(HEADERS, END_HEADERS, stream, RESPONSE_HEAD)
        if kind == RST_STREAM:
            streams.pop(stream, None)
        elif kind in (SETTINGS, PING) and not flags & ACK:
            return frame(kind, ACK, 0, payload if kind == PING else b"")
        return b""


def start_phalanx(_options, origin, processor, mode):
    node = start_proxy(origin, *ONE_WORKER)
    if mode:
        node.apply(upstreams={"processor": upstream(processor.port) | {"protocol": "http2"}},
                   policies={"check": {"type": "ext-proc", "upstream": "processor", "request": mode, "timeout": "30s"}},
                   routes={"all": {"upstream": "origin", "policies": ["check"]}})
    return node


def start_envoy(options, origin, processor, mode):
    ext_proc = envoy.extension(
        "filters.http.ext_proc", "ExternalProcessor", grpc_service={"envoy_grpc": {"cluster_name": "processor"}},
        message_timeout="30s", processing_mode={"request_body_mode": "BUFFERED" if mode == "buffered" else "NONE"})
    port, chain = free_port(), envoy.filter_chain({"*": ["/"]}, *([ext_proc] if mode else []))
    clusters = [envoy.cluster("origin", origin.port),
                envoy.cluster("processor", processor.port, http2_protocol_options={})]
    proxy = envoy.run(options.envoy, {port: chain}, clusters)
    proxy.port = port
    proxy.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return proxy


def check_exchange(options, start, mode, body):
    """Checks that a proxy sends the expected messages, and applies the answers."""
    async def echo(request):
        return 200, {"x-request-checked": request.headers.get("x-request-checked", "no")}, request.body

    with scope():
        processor = Processor()
        response = Client(start(options, Backend(echo), processor, mode).port).send_request("/", body=body)
        headers = [response.getheader(f"x-{name}-checked") for name in ("request", "response")]
        check((response.status, headers, response.body) == (200, ["yes", "yes"], body or b""),
              f"{start.__name__}: {response.status} {headers} {response.body[:200]}")
        expected = collections.Counter([REQUEST_HEADERS, RESPONSE_HEADERS] + [REQUEST_BODY] * bool(body))
        check(processor.messages == expected, f"{start.__name__}: the processor got {processor.messages}")


def cpu(options):
    check(options.envoy, "Envoy is not in PATH: use `cargo xtask bench`, or --envoy")
    origin, table = start_origin(), Comparison(options, "Envoy", "Phalanx")
    for title, mode, body in CASES:
        if not table.is_selected(title):
            continue
        with scope():
            processor, loads = Processor(), []
            for start in start_envoy, start_phalanx:
                if mode:
                    check_exchange(options, start, mode, body)
                # A failure of the processor gives a status from 500, which fails the comparison.
                loads.append(Wrk(start(options, origin, processor, mode), [encode_request(body=body)]))
            table.add(title, *loads)


PARTS = [cpu]
