"""Memory that an attacker can take on the peer and admin ports; `rotate-secrets` under load."""
import contextlib
import hmac
import os
import socket
import struct
import time
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from harness.client import insecure_tls
from harness.load import H2load
from harness.nodes import route, start_cluster, start_node
from harness.processes import repeating, scope
from harness.report import show, time_ms
from harness.sizes import add_size, size

TIMEOUT_S = size(5, 60)
TLS = insecure_tls()
TLS.set_alpn_protocols(["h2", "http/1.1"])
KEY = X25519PrivateKey.generate()
# The types of frames and a flag of HTTP/2.
DATA, HEADERS, SETTINGS, END_HEADERS = 0, 1, 4, 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def add_options(parser):
    add_size(parser, "--kilobytes", 30_000, 1, "size of each attack")
    add_size(parser, "--rate", 2_000, 100, "requests per second while secrets are rotated")


def split(data):
    return [data[at:at + 16_000] for at in range(0, len(data), 16_000)]


def encode_frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def with_length(width, content):
    """Returns the content after its length, which has `width` bytes."""
    return len(content).to_bytes(width, "big") + content


def encode_calls(path, count, length, sent, repeats=0):
    """Returns gRPC calls. Each announces a message of `length` bytes and has `sent` of them."""
    headers = {b":method": b"POST", b":scheme": b"https", b":authority": b"node", b":path": path,
               b"content-type": b"application/grpc"}
    block = b"".join(b"\0" + with_length(1, name) + with_length(1, value) for name, value in headers.items())
    # Stores a header in the table of HPACK. Each repeat then needs one byte.
    block += b"\x40\x01a\0" + b"\xbe" * repeats
    # Empty log entries need the most memory for each byte of a message.
    message = struct.pack(">BI", 0, length) + b"\x22\x00" * (sent // 2)
    frames = [PREFACE, encode_frame(SETTINGS, 0, 0, b"")]
    for stream in range(1, 2 * count, 2):
        frames.append(encode_frame(HEADERS, END_HEADERS, stream, block))
        frames.extend(encode_frame(DATA, 0, stream, chunk) for chunk in split(message))
    return b"".join(frames)


def encode_long_hello(length):
    """Returns the first bytes of the longest ClientHello that rustls reads."""
    message = b"\x01\x00\xff\xff" + bytes(length)
    return b"".join(b"\x16\x03\x01" + with_length(2, chunk) for chunk in split(message))[:length]


def encode_hello(key, more_extensions=()):
    """Returns a ClientHello for TLS 1.3 with X25519, AES-128 and ECDSA."""
    share = b"\x00\x1d" + with_length(2, key.public_key().public_bytes_raw())
    extensions = {10: with_length(2, b"\x00\x1d"), 13: with_length(2, b"\x04\x03"), 43: with_length(1, b"\x03\x04"),
                  51: with_length(2, share), **dict(more_extensions)}
    encoded = b"".join(struct.pack(">H", kind) + with_length(2, body) for kind, body in extensions.items())
    return b"\x01" + with_length(3, b"\x03\x03" + bytes(33) + b"\0\x02\x13\x01\x01\0" + with_length(2, encoded))


def expand(secret, label, context, length):
    """HKDF-Expand-Label of RFC 8446, section 7.1, for up to 32 bytes."""
    info = struct.pack(">H", length) + with_length(1, b"tls13 " + label) + with_length(1, context)
    return hmac.digest(secret, info + b"\x01", "sha256")[:length]


def encrypt_first_message(key, hello, server_hello, message):
    """Returns the record for the first encrypted message of a client's handshake."""
    at = server_hello.index(b"\x00\x33\x00\x24\x00\x1d\x00\x20") + 8
    shared = key.exchange(X25519PublicKey.from_public_bytes(server_hello[at:at + 32]))
    salt = expand(hmac.digest(bytes(32), bytes(32), "sha256"), b"derived", sha256().digest(), 32)
    transcript = sha256(hello + server_hello).digest()
    secret = expand(hmac.digest(salt, shared, "sha256"), b"c hs traffic", transcript, 32)
    head = b"\x17\x03\x03" + struct.pack(">H", len(message) + 17)
    cipher = AESGCM(expand(secret, b"key", b"", 16))
    return head + cipher.encrypt(expand(secret, b"iv", b"", 12), message + b"\x16", head)


def encode_certificates(count, length):
    return b"\x0b" + with_length(3, b"\0" + with_length(3, (with_length(3, bytes(length)) + b"\0\0") * count))


# Each of these functions sends `data` on a new connection, which `stack` keeps open.


def send_udp(stack, address, data):
    stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)).sendto(data, address)


def send_tcp(stack, address, data):
    connection = stack.enter_context(socket.create_connection(address, timeout=TIMEOUT_S))
    connection.sendall(data)
    return connection


def send_in_handshake(stack, address, data):
    hello = encode_hello(KEY)
    connection = send_tcp(stack, address, b"\x16\x03\x01" + with_length(2, hello))
    length = int.from_bytes(connection.recv(5, socket.MSG_WAITALL)[3:], "big")
    server_hello = connection.recv(length, socket.MSG_WAITALL)
    connection.sendall(encrypt_first_message(KEY, hello, server_hello, data))


def send_in_tls(stack, address, data):
    stack.enter_context(TLS.wrap_socket(send_tcp(stack, address, b""))).sendall(data)


def send_without_reading(stack, address, data):
    """Sends in TLS. Small segments and buffers keep the kernel from taking the responses."""
    connection = stack.enter_context(socket.socket())
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 500)
    connection.settimeout(TIMEOUT_S)
    connection.connect(address)
    stack.enter_context(TLS.wrap_socket(connection)).sendall(data)


def list_admin_attacks():
    """Like `list_peer_attacks`, for the admin port."""
    # The error message repeats the path, and escapes each quote.
    unknown = b"GET /" + b'"' * 16_000 + b" HTTP/1.1\r\n\r\n"
    return [
        ("an unfinished ClientHello of 60 KB", send_tcp, encode_long_hello(60_000)),
        ("an unfinished head of 16 KB", send_in_tls, b"GET / HTTP/1.1\r\na: " + b"a" * 16_000),
        ("an unfinished head of 60 KB", send_in_tls, b"GET / HTTP/1.1\r\na: " + b"a" * 60_000),
        ("large responses that are not read", send_without_reading, b"GET /openapi.json HTTP/1.1\r\n\r\n" * 1_500),
        ("long errors that are not read", send_without_reading, unknown * 4),
        ("HTTP/2 with DATA frames of one byte", send_in_tls,
         encode_calls(b"/readyz", 1, 0, 0) + encode_frame(DATA, 0, 1, b"a") * 5_000),
        ("HTTP/2 with 64 requests of 400 headers", send_in_tls, encode_calls(b"/readyz", 64, 0, 0, 400)),
    ]


def list_peer_attacks():
    """Returns the name of each attack, how it sends, and what it sends on each connection."""
    append, join = b"/phalanx.raft.Raft/Append", b"/phalanx.peer.Join/Join"
    authorities = encode_hello(KEY, {47: with_length(2, with_length(2, b"a") * 1_900)})
    tiny_frames = b"".join(encode_frame(DATA, 0, stream, b"a") for stream in (1, 3, 5, 7)) * 24
    return [
        ("random datagrams", send_udp, os.urandom(60_000)),
        ("random bytes", send_tcp, os.urandom(60_000)),
        ("an unfinished ClientHello of 6 KB", send_tcp, encode_long_hello(6_000)),
        ("an unfinished ClientHello of 60 KB", send_tcp, encode_long_hello(60_000)),
        ("a ClientHello with 1,900 CAs", send_tcp, b"\x16\x03\x01" + with_length(2, authorities)),
        ("a certificate of 6 KB", send_in_handshake, encode_certificates(1, 5_900)),
        ("a certificate of 16 KB", send_in_handshake, encode_certificates(1, 16_000)),
        ("a chain of 1,150 empty certificates", send_in_handshake, encode_certificates(1_150, 0)),
        ("random bytes in TLS", send_in_tls, os.urandom(60_000)),
        ("log entries of 4 MB", send_in_tls, encode_calls(append, 1, 4_000_000, 4_000_000)),
        ("a request to join of 4 MB", send_in_tls, encode_calls(join, 1, 4_000_000, 4_000_000)),
        ("four unfinished requests to join", send_in_tls, encode_calls(join, 4, 4_000, 1_000, 20)),
        ("the same with 480 headers each", send_in_tls, encode_calls(join, 4, 4_000, 600, 475)),
        ("the same with DATA frames of one byte", send_in_tls, encode_calls(join, 4, 4_000, 0, 20) + tiny_frames),
    ]


def attack(address, forms, total):
    """Sends `total` bytes in these forms, on many connections, and keeps all of them open."""
    with contextlib.ExitStack() as stack:
        for _ in range(-(-total // sum(len(data) for _, data in forms))):
            for send, data in forms:
                # The node may close a connection at any time.
                with contextlib.suppress(OSError):
                    send(stack, address, data)
                # Lets the node accept the connection. A full queue would cost a second.
                time.sleep(0.0005)
        time.sleep(size(1, 0))


def flood(address):
    """Opens and resets connections as fast as possible."""
    end = time.monotonic() + size(10, 0.005)
    while time.monotonic() < end:
        with socket.socket() as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.setblocking(False)
            connection.connect_ex(address)


def configure(node):
    """Applies a route that needs an API key, and returns a key."""
    node.apply(policies={"key": {"type": "api-key"}}, consumers={"c": {}},
               routes={"all": route("/", policies=["key"])})
    return node.issue_key("c")["key"]


def start_victim():
    node = start_node()
    return node, configure(node)


def attacks(options):
    # A measurement needs a new node, because an old one would reuse the memory of the last attack.
    shared = start_victim() if options.smoke else None

    def measure(port, name, run, *arguments):
        """Runs an attack while a client sends requests. Returns the growth of memory in MB."""
        with scope():
            node, key = shared or start_victim()
            client = node.client()
            with repeating(lambda: client.fetch("/", {"x-api-key": key}), 0.01) as responses:
                time.sleep(size(1, 0))
                # The kernel's own peak includes pages of the binary, which come and go at any time.
                before = node.memory_mb("RssAnon")
                with repeating(lambda: node.memory_mb("RssAnon"), 0.002) as samples:
                    run(("127.0.0.1", node.peer_port if port == "peer" else node.admin_port), *arguments)
        growth = max(samples) - before
        show(f"{port}: {name}", f"{growth:5.1f} MB more at the peak; all {len(responses):,} requests succeeded")
        return growth

    total = options.kilobytes * 1000
    growth = {(send, data): measure("peer", name, attack, [(send, data)], total)
              for name, send, data in list_peer_attacks()}
    # Handshakes and connections have separate limits.
    worst = [max((form for form in growth if form[0] in kinds), key=growth.get)
             for kinds in ((send_tcp, send_in_handshake), (send_in_tls,))]
    measure("peer", "the worst forms during and after the handshake together", attack, worst, total)
    for name, send, data in list_admin_attacks():
        measure("admin", name, attack, [(send, data)], total)
    for port in "peer", "admin":
        measure(port, "connections without data, for 10 s", flood)


def rotation(options):
    nodes = start_cluster()
    header = f"x-api-key: {configure(nodes[0])}"
    loads = [H2load(node, "--h1", "-H", header, connections=4, rate=options.rate / 3).start(12) for node in nodes]
    time.sleep(size(1, 0))
    with repeating(lambda: max(time_ms(node.issue_key, "c") for node in nodes), size(0.1, 1)) as writes:
        took = time_ms(nodes[1].call, "POST", "/v1/cluster/rotate-secrets")
        requests = sum(load.wait().checked().requests for load in loads)
    show("all secrets of three nodes are rotated", f"{took:,.0f} ms")
    show("the slowest write until 10 s later", f"{max(writes):,.0f} ms")
    show("clients meanwhile", f"all {requests:,} requests succeeded")


PARTS = [attacks, rotation]
