"""Sends messages through a proxy, on streams that stay open. This program is both client and target.

    messages.py websocket|events|grpc PROXY_PORT TARGET_PORT STREAMS

Each line of its input is a number of seconds. After that time, it prints the number of messages. A
stream has one message under way, so that a slow proxy can't save work by combining messages.
"""
import base64
import hashlib
import queue
import re
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

PAYLOAD = b"x" * 100
# RFC 6455, section 1.3.
WEBSOCKET_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n"

# Sends one message on each stream, and waits for all of them.
Exchange = Callable[[], None]


def receive_through(connection: socket.socket, end: bytes) -> bytes:
    """Receives bytes until `end` is among them."""
    received = b""
    while end not in received:
        if not (data := connection.recv(65_536)):
            sys.exit(f"The proxy has closed a connection after {received!r}.")
        received += data
    return received


def open_streams(proxy_port: int, target_port: int, count: int, headers: bytes, status: int,
                 respond: Callable[[bytes], bytes]) -> tuple[list[socket.socket], list[socket.socket]]:
    """Returns the ends of the clients, and those of the target. `respond` gives the headers for a request."""
    listener = socket.create_server(("127.0.0.1", target_port))
    clients, targets = [], []
    for _ in range(count):
        client = socket.create_connection(("127.0.0.1", proxy_port))
        client.sendall(b"GET / HTTP/1.1\r\nhost: bench.test\r\n%s\r\n" % headers)
        target, _ = listener.accept()
        target.sendall(b"HTTP/1.1 %d OK\r\n%s\r\n" % (status, respond(receive_through(target, b"\r\n\r\n"))))
        head = receive_through(client, b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 %d" % status):
            sys.exit(f"The proxy has responded with {head!r}.")
        for end in client, target:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        clients.append(client)
        targets.append(target)
    return clients, targets


def carry(message: bytes, senders: list[socket.socket], receivers: list[socket.socket]) -> None:
    for sender in senders:
        sender.sendall(message)
    for receiver in receivers:
        receive_through(receiver, PAYLOAD)


def open_websockets(proxy_port: int, target_port: int, count: int) -> Exchange:
    def accept(request: bytes) -> bytes:
        key = re.search(rb"(?i)sec-websocket-key: (\S+)", request)[1]
        digest = base64.b64encode(hashlib.sha1(key + WEBSOCKET_GUID).digest())
        return UPGRADE + b"sec-websocket-accept: %s\r\n" % digest

    headers = UPGRADE + b"sec-websocket-version: 13\r\nsec-websocket-key: %s\r\n" % base64.b64encode(bytes(16))
    clients, targets = open_streams(proxy_port, target_port, count, headers, 101, accept)
    # Text frames. The mask of the client is zero.
    request = bytes([0x81, 0x80 | len(PAYLOAD)]) + bytes(4) + PAYLOAD
    echo = bytes([0x81, len(PAYLOAD)]) + PAYLOAD

    def exchange() -> None:
        carry(request, clients, targets)
        carry(echo, targets, clients)

    return exchange


def open_events(proxy_port: int, target_port: int, count: int) -> Exchange:
    headers = b"content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n"
    clients, targets = open_streams(proxy_port, target_port, count, b"", 200, lambda _request: headers)
    event = b"data: %s\n\n" % PAYLOAD
    chunk = b"%x\r\n%s\r\n" % (len(event), event)
    return lambda: carry(chunk, targets, clients)


def open_grpc(proxy_port: int, target_port: int, count: int) -> Exchange:
    # The import is slow, and only this kind needs it.
    import grpc

    # Without these options, the library adds a ping to many messages.
    options = [("grpc.http2.bdp_probe", 0), ("grpc.enable_http_proxy", 0)]
    echo = grpc.stream_stream_rpc_method_handler(lambda messages, _context: messages)
    service = grpc.method_handlers_generic_handler("bench.Echo", {"Stream": echo})
    server = grpc.server(ThreadPoolExecutor(count), [service], options=options)
    server.add_insecure_port(f"127.0.0.1:{target_port}")
    server.start()
    call = grpc.insecure_channel(f"127.0.0.1:{proxy_port}", options).stream_stream("/bench.Echo/Stream")
    queues = [queue.SimpleQueue() for _ in range(count)]
    streams = [call(iter(requests.get, None)) for requests in queues]

    def exchange() -> None:
        for requests in queues:
            requests.put(PAYLOAD)
        if any(next(stream) != PAYLOAD for stream in streams):
            # This use also keeps the server from the garbage collector.
            server.stop(0)
            sys.exit("The proxy has changed a message.")

    return exchange


def main(kind: str, proxy_port: int, target_port: int, count: int) -> None:
    socket.setdefaulttimeout(60)
    open_kind = {"websocket": open_websockets, "events": open_events, "grpc": open_grpc}[kind]
    exchange = open_kind(proxy_port, target_port, count)
    for line in sys.stdin:
        deadline, messages = time.monotonic() + float(line), 0
        while not messages or time.monotonic() < deadline:
            exchange()
            messages += count
        print(messages, flush=True)


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
