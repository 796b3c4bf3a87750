"""etcd, with grpcio as the client of its gRPC API."""
import time
import uuid

import grpc

from harness.client import Client
from harness.processes import check, free_port, temporary_path
from harness.sizes import size

from . import Endpoint, Operation, start_server

TIMEOUT_S = 60


def start():
    endpoint, peer = Endpoint(free_port()), Endpoint(free_port())
    server = start_server(
        endpoint.port, "etcd", "--data-dir", temporary_path("etcd"), "--listen-client-urls", endpoint.url,
        "--advertise-client-urls", endpoint.url, "--listen-peer-urls", peer.url)
    server.wait_until(lambda: Client(endpoint.port).fetch("/health"))
    return endpoint


def encode(*fields):
    """Encodes a message of Protocol Buffers whose fields 1, 2 and so on are these bytes."""
    message = bytearray()
    for number, content in enumerate(fields, 1):
        message.append(number << 3 | 2)
        length = len(content)
        while length >= 0x80:
            message.append(length & 0x7F | 0x80)
            length >>= 7
        message.append(length)
        message += content
    return bytes(message)


def connect(endpoint):
    if endpoint.ca:
        return grpc.secure_channel(endpoint.address, grpc.ssl_channel_credentials(endpoint.ca.read_bytes()))
    return grpc.insecure_channel(endpoint.address)


def call(channel, method, *fields):
    return channel.unary_unary(f"/etcdserverpb.KV/{method}")(encode(*fields), TIMEOUT_S)


def put_and_get(endpoint, length):
    key, value = uuid.uuid4().bytes, b"x" * length
    with connect(endpoint) as channel:
        call(channel, "Put", key, value)
        check(value in call(channel, "Range", key), "the value has changed")


def put_without_key(endpoint):
    with connect(endpoint) as channel:
        error = channel.unary_unary("/etcdserverpb.KV/Put").future(b"", TIMEOUT_S).exception()
    check(error and error.code() == grpc.StatusCode.INVALID_ARGUMENT, f"the error is {error}")


def watch(endpoint):
    key = uuid.uuid4().bytes
    with connect(endpoint) as channel:
        events = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([encode(encode(key))]), TIMEOUT_S)
        # The first message confirms the watch.
        next(events)
        time.sleep(size(20, 0))
        call(channel, "Put", key, b"changed")
        check(b"changed" in next(events), "the event lacks the value")


OPERATIONS = [
    Operation("put and get", lambda endpoint: put_and_get(endpoint, 100), size(100, 2), size(10, 2)),
    Operation("put and get 1 MB", lambda endpoint: put_and_get(endpoint, 1_000_000)),
    Operation("error status", put_without_key),
    Operation("watch with an event after 20 s", watch),
]
