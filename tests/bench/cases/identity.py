"""Access tokens: time for revocations, and CPU time for a new token."""
import base64
import contextlib
import json
import socket
import statistics
import time

from harness.client import TIMEOUT_S, encode_request
from harness.load import Wrk
from harness.nodes import find_leader, route, start_cluster, start_node, time_until_refused, upstream
from harness.processes import enter, until
from harness.report import show, summarize
from harness.sizes import add_size, size

ISSUER = "https://127.0.0.1/.auth/tokens"
POLICIES = {"tokens": {"type": "token-issuer", "host": "127.0.0.1", "audience": ["api"]},
            "jwt": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["api"]}}


def add_options(parser):
    add_size(parser, "--revocations", 500, 1, "revocations of keys, and also of tokens")


def configure(node):
    node.apply(consumers={"c": {}}, policies=POLICIES, routes={"all": route("/", policies=["jwt"])})


def request_token(client, key):
    form = f"grant_type=client_credentials&client_id=c&client_secret={key['key']}"
    return json.loads(client.fetch("/.auth/tokens/token", None, form))["access_token"]


def issue_token(node):
    """Returns a new API key, and a token for this key."""
    key = node.issue_key("c")
    return key, until(lambda: request_token(node.client(), key))


def bearer(token):
    return {"authorization": f"Bearer {token}"}


def revoke_key(node, key, _token):
    node.call("DELETE", f"/v1/keys/{key['id']}")


def revoke_token(node, _key, token):
    claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
    node.call("POST", "/v1/revocations", {"issuer": ISSUER, "tokens": {"token": claims["jti"]}})


def time_revocation(nodes, node, revoke):
    (key, token), clients = issue_token(node), [node.client() for node in nodes]
    for client in clients:
        until(lambda: client.status("/", bearer(token)) == 200)
    revoke(node, key, token)
    return time_until_refused(clients, "/", bearer(token))


def time_end_of_stream(node, listener):
    key, token = issue_token(node)
    with socket.create_connection(("127.0.0.1", node.port), TIMEOUT_S) as client:
        client.sendall(encode_request("/stream", bearer(token)))
        with listener.accept()[0] as server:
            server.recv(65_536)
            server.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
            client.recv(65_536)
            revoke_token(node, key, token)
            start = time.monotonic()
            with contextlib.suppress(ConnectionError):
                while client.recv(65_536):
                    pass
            return (time.monotonic() - start) * 1000


def time_revocation_with_failover(nodes):
    """Kills the leader as soon as it has confirmed a revocation."""
    leader = find_leader(nodes)
    key, token = issue_token(leader)
    revoke_token(leader, key, token)
    leader.stop()
    took = time_until_refused([node.client() for node in nodes if node is not leader], "/", bearer(token))
    leader.start()
    return took


def revocations(options):
    nodes, listener = start_cluster(), enter(socket.create_server(("127.0.0.1", 0)))
    listener.settimeout(TIMEOUT_S)
    configure(nodes[0])
    nodes[0].apply(upstreams={"u": upstream(listener.getsockname()[1])},
                   routes={"stream": route("/stream", policies=["jwt"], upstream="u")})
    requests = [encode_request("/", bearer(issue_token(nodes[0])[1]))]
    with contextlib.ExitStack() as loads:
        # About 1,000 requests per second for each node.
        for node in nodes:
            loads.enter_context(Wrk(node, requests, connections=16, delay_ms=16).in_background())
        for what, revoke in ("key", revoke_key), ("token", revoke_token):
            times = [time_revocation(nodes, nodes[n % 3], revoke) for n in range(options.revocations)]
            show(f"a {what} is revoked, until all nodes refuse the token", summarize(times))
        times = [time_end_of_stream(nodes[n % 3], listener) for n in range(size(30, 1))]
        show("a token is revoked, until its stream ends", summarize(times))
    times = [time_revocation_with_failover(nodes) for _ in range(size(10, 1))]
    show("a token is revoked and the leader killed, until the others refuse it", summarize(times))


def new_tokens(_options):
    """Compares the first request that has a token with a later one."""
    node = start_node()
    configure(node)
    key, client = issue_token(node)[0], node.client()

    def cost_us(tokens):
        before = node.cpu_us()
        for token in tokens:
            client.fetch("/", bearer(token))
        return (node.cpu_us() - before) / len(tokens)

    batches = [[request_token(client, key) for _ in range(size(400, 2))] for _ in range(size(10, 1))]
    added_us = statistics.median(cost_us(batch) - cost_us(batch[:1] * len(batch)) for batch in batches)
    show("more CPU for a new ES256 token than for a known one", f"{added_us:.0f} µs")


PARTS = [revocations, new_tokens]
