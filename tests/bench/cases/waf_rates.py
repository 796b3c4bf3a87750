"""How many attacks and harmless values the built-in rules and the Core Rule Set (CRS) refuse.

Each list is a file NAME.jsonl with one JSON string in each line. `sqli` and `xss` are attacks, and
are sent as a field of a form. Other lists are harmless, and are sent as a member of JSON.
"""
import json
import statistics
from pathlib import Path
from urllib.parse import urlencode

from harness.client import encode_request
from harness.nodes import start_node
from harness.processes import check
from harness.report import show
from harness.sizes import size

from .waf import FORM, JSON, SAMPLE_CRS, add_crs_option, headers, read_rules, send

ATTACKS = {"sqli", "xss"}


def add_options(parser):
    add_crs_option(parser)
    parser.add_argument("--lists", type=Path, required=size(True, False), default=SAMPLE_CRS.with_name("lists"),
                        help="a folder with lists of values")


def encode(name, value):
    if name in ATTACKS:
        return encode_request("/", headers(FORM), urlencode({"text": value}))
    return encode_request("/", headers(JSON), json.dumps({"query" if name == "graphql" else "text": value}))


def prepare(options):
    lists = {path.stem: [encode(path.stem, json.loads(line)) for line in path.read_bytes().splitlines()]
             for path in sorted(options.lists.glob("*.jsonl"))}
    check(lists and all(lists.values()), f"{options.lists} needs files NAME.jsonl with values")
    node = start_node()
    node.put("rule_sets/crs", {"files": read_rules(options.crs)})
    return node, lists


def rates(options, node, lists):
    for engine, fields in ("built-in rules", {}), ("CRS, paranoia 1", {"rules": "crs"}):
        node.apply(policies={"shield": {"type": "waf", "shadow": False, **fields}},
                   routes={"all": {"policies": ["shield"], "respond": {"status": 200}}})
        harmless = []
        for name, requests in lists.items():
            statuses = [send(node, raw) for raw in requests]
            check(set(statuses) <= {200, 400, 403}, f"{name} got the statuses {set(statuses)}")
            rate = statistics.mean(status != 200 for status in statuses)
            show(f"{engine}: of {len(requests):,} in {name}, refused", f"{rate:.1%}")
            if name not in ATTACKS:
                harmless.append(rate)
        if harmless:
            show(f"{engine}: of the harmless lists in equal parts", f"{statistics.mean(harmless):.1%}")


PARTS = [rates]
