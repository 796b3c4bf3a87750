"""The costliest known bodies for each policy that reads bodies: memory, and the wait of other routes.

Each body fits into the default `max` of its policy, and goes to a new node with one worker. The goal
is that the peak memory grows by at most 20 times `max`.
"""
import contextlib
import ctypes
import gzip
import itertools
import json
import string
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import grpc

from harness import sizes
from harness.backends import Backend
from harness.nodes import ONE_WORKER, route, start_node, upstream
from harness.processes import check, enter, repeating, scope
from harness.report import print_heading, print_row, show, time_ms
from harness.sizes import size

from .waf import FORM, HEADERS, JSON, SAMPLE_CRS, XML, read_rules

PR_SET_THP_DISABLE = 41
KIB, MIB = 1 << 10, 1 << 20
FACTOR_GOAL = 20
MULTIPART = "multipart/form-data; boundary=b"
HARMLESS = {JSON: "{}", XML: "<a/>", FORM: "a=1", MULTIPART: "--b--"}
PROTO = """syntax = "proto3";
import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";
service Shop { rpc Put(Item) returns (Item); }
message Item {
  google.protobuf.Any any = 1; google.protobuf.Value meta = 2; map<string, Item> map = 3;
  repeated Item items = 4; repeated int64 numbers = 5; string a_member_with_a_long_name = 6;
}"""
NODE = {"$ref": "#/$defs/node"}
SCHEMA = {"$ref": "#/$defs/node", "$defs": {"node": {
    "uniqueItems": True, "items": NODE, "additionalProperties": NODE,
    "anyOf": [{"type": "array"}, {"type": "object"}, {"type": "integer"}, {"pattern": "^(a|b)*$", "type": "string"}]}}}
LISTS = {"$ref": "#/components/schemas/Lists"}
CONTENT = {"content": {JSON: {"schema": LISTS}, FORM: {"schema": {"type": "object"}}}}
OPEN_API = {"openapi": "3.1.0", "components": {"schemas": {"Lists": {"type": "array", "items": LISTS}}}, "paths": {
    "/in": {"post": {"requestBody": CONTENT, "responses": {"200": {}}}},
    "/out": {"get": {"responses": {"200": CONTENT}}}}}


class Bomb(NamedTuple):
    """A body. With `is_response`, the target sends it."""
    name: str
    kind: str
    body: str | bytes
    is_response: bool = False


def add_options(parser):
    parser.add_argument("--crs", type=Path, default=SAMPLE_CRS,
                        help="an unpacked source archive of the Core Rule Set (default: a small sample)")


def names():
    """Yields different names, the shortest first."""
    for length in itertools.count(1):
        yield from map("".join, itertools.product(string.ascii_letters, repeat=length))


def fill(bytes_max, start, parts, end="", comma=""):
    """Returns a text with as many parts as fit. One text as `parts` is repeated."""
    taken, left = [], size(bytes_max, 2 * KIB) - len(start) - len(end)
    for part in itertools.repeat(parts) if isinstance(parts, str) else parts:
        left -= len(part) + len(comma)
        if left < 0:
            break
        taken.append(part)
    return start + comma.join(taken) + end


def listed(bytes_max, parts, start="[", end="]"):
    return fill(bytes_max, start, parts, end, ",")


def nested(levels):
    return "[" * levels + "]" * levels


def json_bombs(bytes_max, start="", end=""):
    for name, parts in ("zeros", "0"), ("empty objects", "{}"), ("nested lists", nested(30)):
        yield Bomb(name, JSON, listed(bytes_max, parts, start + "[", "]" + end))
    members = (f'"{name}":0' for name in names())
    yield Bomb("different members", JSON, listed(bytes_max, members, start + "{", "}" + end))


def xml_bombs(bytes_max):
    """Yields documents of several sizes, because the largest ones are refused before they are read."""
    attributes = "<a " + " ".join(f'{name}=""' for name in string.ascii_letters) + "/>"
    for percent in size([100, 65, 35, 12], [100]):
        for name, parts in [("empty elements", "<a/>"), ("elements and texts", "<a/>x"), ("attributes", attributes),
                            ("different elements", (f"<{name}/>" for name in names()))]:
            yield Bomb(f"{name}, {percent}%", XML, fill(bytes_max * percent // 100, "<r>", parts, "</r>"))
    entities = "".join(f'<!ENTITY e{n} "{f"&e{n - 1};" * 10 if n else "x"}">' for n in range(10))
    yield Bomb("nested entities", XML, f"<!DOCTYPE a [{entities}]><a>&e9;</a>")


def form_bombs(bytes_max):
    for percent in size([100, 22], [100]):
        yield Bomb(f"different fields, {percent}%", FORM, fill(bytes_max * percent // 100, "", names(), comma="&"))
    yield Bomb("control characters", FORM, fill(bytes_max, "a=", "\x01"))
    fields = (f"{name}[a]={'x' * 90}" for name in itertools.islice(names(), 10_000))
    yield Bomb("fields with brackets", FORM, fill(bytes_max, "", fields, comma="&"))


def gzip_bombs(bytes_max):
    yield Bomb("gzip of 1 GiB", JSON, gzip.compress(b" " * size(64 * MIB, MIB)) * min(16, bytes_max >> 16))
    yield Bomb("empty members of gzip", JSON, gzip.compress(b"") * (size(bytes_max, 2 * KIB) // 20))


def measure(title, bytes_max, bombs, path="/in", policy=None, set_up=None, **fields):
    """Sends each bomb through a route with this policy and these fields. Returns the highest factor."""
    sent = {}

    async def respond(request):
        return 200, {"content-type": sent["kind"]}, sent["response"] if request.path == "/out" else b"{}"

    def start():
        node = start_node(*ONE_WORKER)
        if set_up:
            set_up(node)
        action = fields or {"upstream": "origin"}
        node.apply(policies={"p": policy} if policy else {}, upstreams={"origin": upstream(origin.port)},
                   routes={"bomb": {"policies": ["p"] if policy else [], **action}, "other": route("/other")})
        return node

    def prepare(kind, body, is_response):
        """Returns the path, the headers and the body of a request."""
        body = body.encode() if isinstance(body, str) else body
        sent.update(kind=kind, response=body)
        encoding = {"content-encoding": "gzip"} if body.startswith(b"\x1f\x8b") else {}
        headers = HEADERS | {"content-type": kind} | encoding
        return ("/out", HEADERS) if is_response else (path, headers, body)

    origin, factors = Backend(respond), []
    shared = start() if sizes.is_smoke else None
    for name, kind, body, is_response in bombs:
        with scope():
            node = shared or start()
            # The first requests also need memory for threads and code.
            for harmless in HARMLESS[kind], gzip.compress(HARMLESS[kind].encode()):
                node.client().status(*prepare(kind, harmless, False))
            request, other = prepare(kind, body, is_response), node.client()
            other.fetch("/other")
            # Resets the peak.
            Path(f"/proc/{node.pid}/clear_refs").write_text("5")
            before, began = node.memory_mb(), time.monotonic()
            with repeating(lambda: time_ms(other.fetch, "/other"), 0.005) as waits:
                status = node.client().status(*request)
                took_ms = (time.monotonic() - began) * 1000
            factors.append((node.memory_mb("VmHWM") - before) * 1000 * KIB / bytes_max)
            check(status not in (404, 415, 500, 503), f"{title}, {name}: status {status}")
            print_row(title, name, f"{len(body):,}", status, f"{took_ms:,.0f}", f"{factors[-1]:.1f}",
                      len(waits), f"{max(waits):.1f}")
    return max(factors)


def part(measurements):
    """Makes a part from a generator of the highest factors."""
    def run(options):
        # With huge pages, the memory of a process grows in steps of 2 MiB. Nodes inherit this setting.
        ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0)
        print_heading("policy", "body", "bytes", "status", "ms", "memory, × max", "other requests", "their longest, ms")
        factor = max(measurements(options))
        verdict = "within" if factor <= FACTOR_GOAL else "ABOVE"
        show(f"{measurements.__name__}: the most memory", f"{factor:.1f} × max, {verdict} the goal of {FACTOR_GOAL}")

    run.__name__ = measurements.__name__
    return run


@contextlib.contextmanager
def echo_service():
    """Runs a gRPC service that returns the message of each call, and yields its port."""
    methods = {"Put": grpc.unary_unary_rpc_method_handler(lambda message, _: message)}
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Shop", methods)],
                         options=[("grpc.max_receive_message_length", -1)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield port
    finally:
        server.stop(0)


@part
def transcode(_options):
    bytes_max, port = 4 * MIB, enter(echo_service())

    def set_up(node):
        node.put("schemas/shop", {"files": {"shop.proto": PROTO}})
        node.put("upstreams/grpc", upstream(port) | {"protocol": "http2"})

    in_any = '"any":{"@type":"type.googleapis.com/Item",'
    bombs = [
        *json_bombs(bytes_max, '{"meta":', "}"), *gzip_bombs(bytes_max),
        Bomb("negative numbers", JSON, listed(bytes_max, "-1", '{"numbers":[', "]}")),
        Bomb("empty messages, echoed", JSON, listed(bytes_max, "{}", '{"items":[', "]}")),
        Bomb("zeros, echoed", JSON, listed(bytes_max // 6, "0", '{"meta":[', "]}")),
        Bomb("a long key, and an error", JSON, listed(
            bytes_max, "{}", '{"map":{"' + fill(bytes_max // 2, "", "k") + '":{"items":[', ",1]}}}")),
        Bomb("a text in 40 levels of Any, echoed", JSON, fill(
            bytes_max - 2 * KIB, "{" + in_any * 40 + '"aMemberWithALongName":"', "a", '"' + "}" * 41)),
    ]
    policy = {"type": "transcode", "schema": "shop", "defaults": True}
    yield measure("transcode", bytes_max, bombs, "/Shop/Put", policy, set_up, upstream="grpc")


@part
def validate(_options):
    def run(title, schema, bombs):
        def set_up(node):
            node.put("schemas/s", {"files": {"s.json": json.dumps(schema)}})
        policy = {"type": "validate", "schema": "s", "responses": True}
        return measure(title, MIB, bombs, policy=policy, set_up=set_up)

    trees = (f"[{','.join(nested(1 + (n >> bit & 1)) for bit in range(16))}]" for n in itertools.count())
    yield run("validate, uniqueItems", {"uniqueItems": True}, [
        Bomb("different trees of empty lists", JSON, listed(MIB, trees)),
        Bomb("different numbers", JSON, listed(MIB, map(str, itertools.count())))])
    yield run("validate, recursive", SCHEMA, [
        *json_bombs(MIB), *gzip_bombs(MIB), Bomb("a long text", JSON, fill(MIB, '"', "ab", 'c"'))])
    deep = [Bomb(f"lists of {levels} levels, and an error", JSON, listed(MIB, nested(levels), end=",0]"))
            for levels in (18, 100)]
    responses = [bomb._replace(name=f"response: {bomb.name}", is_response=True) for bomb in deep]
    yield run("validate, OpenAPI", OPEN_API, [*deep, *responses, *form_bombs(MIB)])


def copying_bombs(bytes_max):
    """Yields bodies for mappings that copy `text` for each element of `items`."""
    for count in 3, 7, 60:
        yield Bomb(f"a text for {count} items", JSON, fill(bytes_max, f'{{"items":{[{}] * count},"text":"', "a", '"}'))
    for percent in 100, 10:
        yield Bomb(f"empty items, {percent}%", JSON,
                   listed(bytes_max * percent // 100, "{}", '{"text":"","items":[', "]}"))


@part
def transform(_options):
    def run(title, bombs, mapping, side="request"):
        return measure(f"transform, {title}", MIB, bombs, policy={"type": "transform", side: mapping})

    edit = {"edit": {"remove": ["a"], "set": {"items[].text": "body.?text.orValue(1)"}}}
    item = '{"id":7,"name":"product number 7","price":7.5,"n":1}'
    usual = Bomb("usual items", JSON, listed(MIB, item, '{"items":[', "]}"))
    members = Bomb("different members, 55%", JSON, listed(MIB * 55 // 100, (f'"{name}":0' for name in names()), "{", "}"))
    yield run("edit", [usual, members, *json_bombs(MIB), *copying_bombs(MIB), *gzip_bombs(MIB)], edit)
    yield run("loop", copying_bombs(MIB), {"body": "body.items.map(i, {'item': i, 'text': body.text})"})
    item = "\n  <item>\n    <id>7</id>\n    <name>product 7</name>\n    <price>7.5</price>\n  </item>"
    usual = Bomb("usual items", XML, fill(MIB, "<order>", item, "</order>"))
    yield run("to JSON", [usual, *xml_bombs(MIB), *form_bombs(MIB)], {"to": "json"})
    attributes = listed(MIB, (f'"@{name}":0' for name in names()), "{", "}")
    yield run("to XML", [*json_bombs(MIB), Bomb("attributes", JSON, attributes),
                         Bomb("ampersands", JSON, fill(MIB, '"', "&", '"'))], {"to": "xml"})
    yield run("response", [bomb._replace(is_response=True) for bomb in copying_bombs(MIB)], edit, "response")


@part
def compose(_options):
    bytes_max, room = 4 * MIB, 4 * MIB - KIB

    def run(title, bombs, step, respond=None):
        steps = {"s": {"upstream": "origin", "path": "/out", **step}}
        return measure(f"compose, {title}", bytes_max, bombs,
                       compose={"steps": steps} | ({"respond": {"body": respond}} if respond else {}))

    responses = [bomb._replace(is_response=True) for bomb in json_bombs(room)]
    yield run("response of a step", responses, {})
    yield run("pick", responses, {"pick": ["a"]})
    lists = Bomb("nested lists", JSON, listed(room, nested(30), '{"items":[{}],"text":[', "]}"))
    loop = "body.items.map(i, {'item': i, 'text': body.text})"
    yield run("loop", [lists, *copying_bombs(room), *gzip_bombs(room)], {"path": "/in"}, loop)
    zeros = Bomb("zeros", JSON, listed(room, "0", '{"items":[{"a":[', "]}]}"))
    yield run("each", [zeros], {"path": "/in", "each": {"in": "body.items", "add": "more"}})


@part
def waf(options):
    bytes_max = 256 * KIB
    upload = '--b\r\ncontent-disposition: form-data; name="a"\r\n\r\n\r\n'
    members = (f'"{name}":"<a"' for name in itertools.islice(names(), 19_000))
    attributes = (f' {name}="a"' for name in itertools.islice(names(), 19_000))
    attacks = listed(bytes_max, (f'"{name}":"<script"' for name in names()), '{"' + "N" * 54 + '":{', "}}")
    in_list = (f'"{name}":0' for name in itertools.islice(names(), 19_900))
    headers = "".join(f"{name}:\r\n" for name in string.ascii_lowercase[:15])
    long_upload = upload.replace('"a"\r\n', f'"{"n" * 60}"\r\n{headers}')
    bombs = [
        *json_bombs(bytes_max), *form_bombs(bytes_max),
        Bomb("attacks with long names", JSON, attacks), Bomb("the same as a form", FORM, attacks),
        Bomb("long names in a list", JSON, listed(bytes_max, in_list, '[{"' + "n" * 40 + '":{', "}}]")),
        Bomb("parts with 16 headers", MULTIPART, fill(bytes_max, "", itertools.repeat(long_upload, 990), "--b--")),
        Bomb("19,000 members", JSON, listed(bytes_max, members, '{"' + "n" * 40 + '":{', "}}")),
        Bomb("19,000 attacks", JSON, listed(bytes_max, itertools.repeat('"<script>"', 19_000))),
        Bomb("a text with escapes", JSON, fill(bytes_max, '"', "%2541&#x41;'", '"')),
        Bomb("19,000 attributes", XML, fill(bytes_max, "<a", attributes, "/>")),
        Bomb("parts", MULTIPART, fill(bytes_max, "", itertools.repeat(upload, 990), "--b--")),
    ]
    policy = {"type": "waf", "shadow": False}
    yield measure("waf", bytes_max, [*bombs, *gzip_bombs(bytes_max)], policy=policy)

    def set_up(node):
        node.put("rule_sets/crs", {"files": read_rules(options.crs)})

    response = Bomb("response: a text", JSON, fill(bytes_max, "", "error in <?a "), is_response=True)
    policy |= {"rules": "crs", "responses": True}
    yield measure("waf, rule set", bytes_max, [*bombs, response], policy=policy, set_up=set_up)


PARTS = [transcode, validate, transform, compose, waf]
