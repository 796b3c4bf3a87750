"""CPU time that a feature adds to a request: credentials, limits, cache, transformations, WAF.

Each row is compared with a request without the feature, or with nginx doing the same work.
"""
import json
from pathlib import Path

from harness.backends import start_nginx, start_origin, start_proxy
from harness.client import AS_JSON, encode_request
from harness.load import Comparison, Wrk, add_comparison_options
from harness.nodes import ONE_WORKER, route, upstream
from harness.processes import until
from harness.sizes import size

from .waf import SAMPLE_CRS

CONSUMERS = [f"c{n}" for n in range(size(200, 2))]
ITEMS = [{"id": n, "name": f"product number {n}", "price": n + 0.5, "n": 1} for n in range(16)]
ORDER = json.dumps({"id": 7, "debug": True, "items": ITEMS}, separators=(",", ":"))
XML_ITEMS = (f"<item><id>{n}</id><name>product {n}</name><price>{n}.5</price></item>" for n in range(16))
XML = f"<order>{''.join(XML_ITEMS)}</order>"
SMALL_ORDER = json.dumps({
    "customer": {"name": "Ada Lovelace", "email": "ada@example.com", "age": 36}, "total": 59.9, "currency": "EUR",
    "items": [{"sku": "B-1042", "count": 2, "note": "gift wrap, please"}, {"sku": "C-7", "count": 1, "note": ""}]})
ITEM_SCHEMA = {"type": "object", "required": ["id", "name"], "properties": {
    "id": {"type": "integer"}, "name": {"type": "string", "maxLength": 40}, "price": {"type": "number"}}}
SCHEMA = {"type": "object", "required": ["id"], "properties": {
    "id": {"type": "integer"}, "items": {"type": "array", "items": ITEM_SCHEMA}}}
PROTO = """syntax = "proto3";
package bench;
service Orders { rpc Put(Order) returns (Order); }
message Order { int32 id = 1; string customer = 2; string note = 3; bool paid = 4; repeated Item items = 5; }
message Item { string sku = 1; int32 count = 2; double price = 3; }
"""
GRPC_METHOD = "bench.Orders/Put"
GRPC_ORDER = json.dumps({
    "id": 7, "customer": "Ada Lovelace", "note": "Leave it at the door of the neighbour, please.", "paid": True,
    "items": [{"sku": "B-1042", "count": 2, "price": 19.5}, {"sku": "C-7", "count": 1, "price": 4.25}],
}, separators=(",", ":"))
BROWSER = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0",
    "accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "accept-language": "en-GB,en;q=0.5", "cookie": "session=5f0c1f2e9b7d4c63; theme=dark"}
SEARCH = "?category=books&page=2&sort=price&q=hello+world&in_stock=true"


def limit(per="1m"):
    return {"requests": 10**9, "per": per}


BY_ADDRESS = {"type": "rate-limit", "by": "address"}
# Each of these policies gets a route at /NAME.
POLICIES = {
    "edit": {"type": "transform", "response": {"edit": {"remove": ["debug"], "set": {"source": "'gateway'"}}}},
    "reshape": {"type": "transform",
                "response": {"body": "body.items.map(i, {'sku': i.id, 'title': i.name, 'cost': i.price})"}},
    "xml": {"type": "transform", "request": {"to": "json", "xml": {"lists": ["item"]}}},
    "validate": {"type": "validate", "schema": "order"},
    "key": {"type": "api-key", "allow": "all"},
    "jwt": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["bench"]},
    "cache": {"type": "cache", "ttl": {"200": "1h"}},
    "waf": {"type": "waf", "shadow": False},
}
# So do these, and each is a row.
LIMITS = {
    "rate-limit-for-all": {"type": "rate-limit", "by": "all", "limit": limit()},
    "rate-limit-by-address": BY_ADDRESS | {"limit": limit()},
    "rate-limit-without-headers": BY_ADDRESS | {"headers": False, "limit": limit()},
    "rate-limit-with-three-limits": BY_ADDRESS | {"limits": {unit: limit(f"1{unit}") for unit in "smd"}},
    "quota-by-address": {"type": "quota", "by": "address", "limit": limit("month")},
    "concurrency-by-address": {"type": "concurrency", "by": "address", "limit": 10**6},
    "concurrency-adaptive": {"type": "concurrency", "adaptive": {"min": 1000, "max": 10**6}},
}
OTHER_POLICIES = {
    "tokens": {"type": "token-issuer", "allow": "all", "host": "issuer.test", "audience": ["bench"], "lifetime": "24h"},
    "limit": {"type": "rate-limit", "by": "consumer", "headers": False, "limit": limit()},
    "rules": {"type": "authorize", "allow": [*({"scopes": [f"s{n}"]} for n in range(19)), {"methods": ["GET"]}]},
    "transcode": {"type": "transcode", "schema": "grpc"},
}
NGINX_HTTP = 'init_by_lua_block { cjson = require "cjson" }'
NGINX_SERVER = """
    default_type application/json;
    location / { proxy_pass http://origin; }
    location /steps2 { content_by_lua_block {
      local a, b = ngx.location.capture_multi({{"/s0"}, {"/s1"}})
      ngx.print(cjson.encode({s0 = cjson.decode(a.body), s1 = cjson.decode(b.body)}))
    } }
    location /reshape { content_by_lua_block {
      local list = {}
      for n, i in ipairs(cjson.decode(ngx.location.capture("/").body).items) do
        list[n] = {sku = i.id, title = i.name, cost = i.price}
      end
      ngx.print(cjson.encode(list))
    } }"""
# A gRPC service that returns the message of each call.
NGINX_GRPC = """
    default_type application/grpc; add_trailer grpc-status 0;
    location / { content_by_lua_block { ngx.req.read_body(); ngx.print(ngx.req.get_body_data()) } }"""


def add_options(parser):
    add_comparison_options(parser)
    parser.add_argument("--crs", type=Path, default=size(None, SAMPLE_CRS),
                        help="a release of the OWASP Core Rule Set, which adds two rows")


def start_configured(origin, grpc_service, crs):
    node, policies = start_proxy(origin, *ONE_WORKER), POLICIES | LIMITS
    node.put("schemas/order", {"files": {"order.json": json.dumps(SCHEMA)}})
    node.put("schemas/grpc", {"files": {"bench.proto": PROTO}})
    if crs:
        node.gwctl("rule-set", "set", "crs", "-f", crs)
        policies["crs"] = {"type": "waf", "rules": "crs", "shadow": False}
    lists = {name: [name] for name in policies}
    lists |= {"plain": [], "jwt-limit": ["jwt", "limit"], "key-rules": ["key", "rules"]}
    routes = {name: route(f"/{name}", policies=names, upstream="origin") for name, names in lists.items()}
    for count in 2, 4:
        steps = {f"s{n}": {"upstream": "origin", "path": f"/s{n}"} for n in range(count)}
        routes[f"steps{count}"] = route(f"/steps{count}", compose={"steps": steps})
    routes["respond"] = route("/respond", respond={"status": 200, "body": ORDER})
    routes["transcode"] = route(f"/{GRPC_METHOD}", policies=["transcode"], upstream="grpc")
    # A row with a wrong path must fail.
    routes["all"] = {"respond": {"status": 404}}
    node.apply(policies=policies | OTHER_POLICIES, consumers=dict.fromkeys(CONSUMERS, {}), routes=routes,
               upstreams={"grpc": upstream(grpc_service.port) | {"protocol": "http2"}})
    return node


def issue_credentials(node):
    """Returns the headers of each consumer with an API key, and those with an access token."""
    keys, tokens = [], []
    for consumer in CONSUMERS:
        key = node.issue_key(consumer)["key"]
        form = f"grant_type=client_credentials&client_id={consumer}&client_secret={key}"
        body = until(lambda: node.client().fetch("/.auth/tokens/token", {"host": "issuer.test"}, form))
        keys.append({"x-api-key": key})
        tokens.append({"authorization": f"Bearer {json.loads(body)['access_token']}"})
    return keys, tokens


def features(options):
    origin, grpc_service = start_origin(ORDER, "application/json"), start_nginx(NGINX_GRPC, listen="http2")
    base, node = (start_configured(origin, grpc_service, options.crs) for _ in range(2))
    nginx = start_nginx(NGINX_SERVER, NGINX_HTTP, origin)
    keys, tokens = issue_credentials(node)
    table = Comparison(options, "compared with", "feature")

    def load(server, path, headers=({},), body=None):
        return Wrk(server, [encode_request(f"/{path}", each, body) for each in headers])

    def with_plain(name, path, *request, query=""):
        table.add(name, load(base, "plain" + query, *request), load(node, path + query, *request))

    def with_nginx(name, path):
        table.add(f"{name}, with nginx", load(nginx, path), load(node, path))

    with_plain("no feature", "plain")
    with_plain("compose, 2 steps", "steps2")
    with_nginx("compose, 2 steps", "steps2")
    with_plain("compose, 4 steps", "steps4")
    with_plain("transform, edit of 1 KiB", "edit")
    with_plain("transform, 16 objects reshaped", "reshape")
    with_nginx("transform, 16 objects reshaped", "reshape")
    with_plain("transform, XML of 1 KiB to JSON", "xml", [{"content-type": "application/xml"}], XML)
    with_plain(f"transcode, {len(GRPC_ORDER)} bytes each way", GRPC_METHOD, [AS_JSON], GRPC_ORDER)
    with_plain("validate, 1 KiB", "validate", [AS_JSON], ORDER)
    with_plain("api-key", "key", keys)
    with_plain("api-key and 20 rules", "key-rules", keys)
    with_plain("jwt, known tokens", "jwt", tokens)
    table.add("jwt and rate-limit, with a request without a token",
              load(base, "plain"), load(node, "jwt-limit", tokens))
    for name in LIMITS:
        with_plain(name, name)
    table.add("cache, hit, with a fixed response", load(base, "respond"), load(node, "cache"))
    for name, path in [("waf", "waf")] + ([("waf with CRS", "crs")] if options.crs else []):
        with_plain(f"{name}, GET", path, [BROWSER], query=SEARCH)
        with_plain(f"{name}, POST", path, [BROWSER | AS_JSON], SMALL_ORDER)


PARTS = [features]
