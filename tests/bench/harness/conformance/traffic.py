"""Sends the requests of the suite's cases, and judges the answers by the suite's rules."""
import contextlib
import http.client
import io
import json
import socket
import ssl
import urllib.parse

import grpc

from ..client import insecure_tls
from ..processes import Failure, check, run
from .go import Struct

TIMEOUT_S = 10
GRPC_SERVICE = "gateway_api_conformance.echo_basic.grpcecho.GrpcEcho"
GRPC_METHODS = {"echoRequest": "Echo", "echoTwoRequest": "EchoTwo", "echoThreeRequest": "EchoThree"}
# The statuses that stand for each other in a test of a timeout.
TIMEOUTS = {408, 504}
REQUEST_FIELDS = "host", "method", "path", "headers", "unfollowRedirect", "protocol", "sni"


def known(struct, *fields):
    """Returns the struct, or an empty one. Fails if it has a field that would not be judged."""
    if unknown := (struct or {}).keys() - set(fields):
        raise NotImplementedError(f"the fields {unknown}")
    return struct or Struct()


def connect(address, context=None, server_name=None):
    host, _, port = address.partition(":")
    connection = socket.create_connection((host, int(port or (443 if context else 80))), TIMEOUT_S)
    return context.wrap_socket(connection, server_hostname=server_name) if context else connection


def connect_verified(address, ca, server_name):
    context = insecure_tls()
    # As in Go, `ca` may also be the server's own certificate.
    context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=ca)
    connection = connect(address, context, server_name)
    # Unlike Go, OpenSSL refuses a name such as `*.org`.
    names = {name for kind, name in connection.getpeercert()["subjectAltName"] if kind == "DNS"}
    check(names & {server_name, "*." + server_name.partition(".")[2]}, f"the certificate is for {names}")
    return connection


def join_headers(pairs):
    headers = {}
    for name, value in pairs:
        headers.setdefault(name.lower(), []).append(value)
    return headers


def send(address, case, ca=None, server_name=None):
    """Returns what the backend has seen, and the response."""
    request = known(case["request"], *REQUEST_FIELDS)
    method, path = request["method"] or "GET", request["path"] or "/"
    set_headers = ",".join(f"{name}:{value}" for name, value in (case["backendSetResponseHeaders"] or {}).items())
    headers = {"Host": request["host"] or address.partition(":")[0], "X-Echo-Set-Header": set_headers}
    headers |= request["headers"] or {}
    if request["protocol"] == "H2C_PRIOR_KNOWLEDGE":
        options = [f"-H{name}: {value}" for name, value in headers.items()]
        output = run("curl", "-qsSi", "--noproxy", "*", "--http2-prior-knowledge", "-X", method,
                     *options, address + path)
        lines = io.BytesIO(output.stdout.encode())
        status, fields, body = int(lines.readline().split()[1]), http.client.parse_headers(lines), lines.read()
    else:
        with contextlib.closing(http.client.HTTPConnection(address)) as client:
            client.sock = connect_verified(address, ca, server_name) if ca else connect(address)
            client.request(method, path, None, headers)
            response = client.getresponse()
            status, fields, body = response.status, response.headers, response.read()
    seen = Struct(json.loads(body) if body and status == 200 else {"method": method})
    seen["headers"] = {name.title(): values for name, values in join_headers(seen["headers"] or ()).items()}
    return seen, Struct(status=status, headers=join_headers(fields.items()),
                        body=body, scheme="https" if ca else "http")


def check_headers(actual, expected):
    actual = {name.lower(): ",".join(values) for name, values in actual.items()}
    for name, value in (expected["headers"] or {}).items():
        check(actual.get(name.lower()) == value, f"expected {name}: {value} in {actual}")
    for name in expected["absentHeaders"] or ():
        check(name.lower() not in actual, f"expected no {name} in {actual}")


def judge(case, seen, response):
    known(case, "request", "expectedRequest", "redirectRequest", "backendSetResponseHeaders", "response", "backend",
          "namespace", "mirroredTo", "testCaseName")
    expected = known(case["response"], "statusCode", "statusCodes", "headers", "absentHeaders")
    status = response["status"]
    statuses = set(filter(None, [expected["statusCode"], *(expected["statusCodes"] or ())])) or {200}
    check(status in statuses or status in TIMEOUTS and statuses & TIMEOUTS,
          f"expected {statuses}, got {status} {response['body'][:200]}")
    if status == 200:
        judge_forwarded(case, seen)
        check_headers(response["headers"], expected)
    elif case["redirectRequest"] is not None:
        judge_redirect(case, response)


def judge_forwarded(case, seen):
    expected = known(case["expectedRequest"], "request", "absentHeaders")
    request = known(expected["request"] if expected else case["request"], *REQUEST_FIELDS)
    wanted = {"path": request["path"], "method": request["method"] or "GET", "namespace": case["namespace"]}
    wanted |= {name: request[name] for name in ("host", "sni") if request[name]}
    check(all(seen[name] == value for name, value in wanted.items()), f"expected {wanted}, got {seen}")
    check(seen["pod"].startswith(case["backend"] or ""), f"expected {case['backend']}, got {seen['pod']}")
    check_headers(seen["headers"], Struct(headers=request["headers"], absentHeaders=expected["absentHeaders"]))


def judge_redirect(case, response):
    expected = known(case["redirectRequest"], "scheme", "host", "port", "path")
    [location] = response["headers"]["location"]
    url, scheme = urllib.parse.urlsplit(location), expected["scheme"] or response["scheme"]
    ports = [int(expected["port"])] if expected["port"] else [None, 443 if scheme == "https" else 80]
    check(url.scheme == scheme and url.port in ports and expected["host"] in (None, url.hostname)
          and url.path == (expected["path"] or case["request"]["path"].partition("?")[0]),
          f"expected {expected}, got {location}")


def call_grpc(address, case):
    """Returns the name of the status, the path that was called, and what the backend has seen."""
    known(case, *GRPC_METHODS, "requestMetadata", "response", "backend", "namespace", "testCaseName")
    [path] = [f"/{GRPC_SERVICE}/{method}" for field, method in GRPC_METHODS.items() if field in case]
    request = known(case["requestMetadata"], "authority", "metadata")
    metadata = [(name.lower(), value) for name, value in (request["metadata"] or {}).items()]
    options = [("grpc.enable_http_proxy", 0), ("grpc.default_authority", request["authority"] or address)]
    with grpc.insecure_channel(address, options) as channel:
        try:
            return "OK", path, Struct(json.loads(channel.unary_unary(path)(b"", TIMEOUT_S, metadata)))
        except grpc.RpcError as error:
            return error.code().name, path, Struct(error=error.details())


def judge_grpc(address, case):
    code, path, seen = call_grpc(address, case)
    expected = known(case["response"], "code")["code"] or "OK"
    check(code == expected, f"expected {expected}, got {code} {seen}")
    if code == "OK":
        check(seen["path"] == path and case["namespace"] in (None, seen["namespace"])
              and seen["pod"].startswith(case["backend"] or ""), f"got {seen}")


def judge_passthrough(address, ca, server_name, case):
    known(case, "backendIsTLS", "backend", "namespace", "hostname")
    with connect_verified(address, ca, server_name) as connection, connection.makefile("rb") as lines:
        check(lines.readline() == b"hello\n", "the backend's greeting is missing")
        connection.sendall(b"\n")
        seen = json.loads(lines.readline())
    check(seen["pod"].startswith(case["backend"] + "-") and seen["namespace"] == case["namespace"]
          and case["hostname"] in (None, seen["sni"]), f"got {seen}")


def judge_rejection(address, server_name):
    """The connection must end or be reset. A TLS alert doesn't count."""
    with contextlib.suppress(ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionResetError):
        connect(address, insecure_tls(), server_name).close()
        raise Failure("the handshake has succeeded")


def judge_websocket(address):
    with connect(address) as connection, connection.makefile("rb") as stream:
        connection.sendall(
            f"GET /ws HTTP/1.1\r\nhost: {address}\r\norigin: ws://gateway/test\r\nconnection: Upgrade\r\n"
            "upgrade: websocket\r\nsec-websocket-version: 13\r\n"
            "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode())
        check((line := stream.readline()).startswith(b"HTTP/1.1 101"), line)
        http.client.parse_headers(stream)
        # A text frame and a binary frame, with a mask of zeros.
        for kind in b"\x81", b"\x82":
            connection.sendall(kind + b"\x84\0\0\0\0ping")
            check((frame := stream.read(6)) == kind + b"\x04ping", frame)
