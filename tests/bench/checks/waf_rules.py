"""The regression tests of the OWASP Core Rule Set (CRS), through a real node.

With `--libmodsecurity`, this also compares which requests the node and libmodsecurity refuse. That
needs the Python package `libmodsecurity`.

These tests of CRS 4.28.0 fail through a node:

- 39: the request is malformed or ambiguous, and is refused before the rule.
- 26: the target does not get the attack. The node drops headers such as `X_Filename`, and
  normalizes the URL.
- 15: all methods and media types are allowed, and plain text is not inspected.
- 6: the test expects Apache's joined headers, or a finding that the node reports later or not at
  all, such as a sum of scores.

Two attacks that only libmodsecurity refuses are not in this list: as in ModSecurity 2, `$` does not
match before a final line break.
"""
import base64
import collections
import json
import re
from pathlib import Path
from urllib.parse import quote_plus, unquote_plus

import yaml

from cases.waf import FORM, HEADERS, SAMPLE_CRS, add_crs_option, read_rules, send
from harness.backends import Backend
from harness.client import encode_request
from harness.nodes import route, start_node, upstream
from harness.processes import check
from harness.report import show
from harness.sizes import size

# The limits that the tests expect, according to their README.
LIMITS = ('SecAction "id:900005,phase:1,nolog,pass,setvar:tx.crs_validate_utf8_encoding=1,'
          'setvar:tx.arg_name_length=100,setvar:tx.arg_length=400,setvar:tx.total_arg_length=64000,'
          'setvar:tx.max_num_args=255,setvar:tx.max_file_size=64100,setvar:tx.combined_file_sizes=65535"\n')
# The part of ModSecurity's recommended configuration that the gateway has built in.
RECOMMENDED = """SecRuleEngine DetectionOnly
SecRequestBodyAccess On
SecRule REQUEST_HEADERS:Content-Type "^(?:application(?:/soap\\+|/)|text/)xml" \\
    "id:200000,phase:1,t:lowercase,pass,nolog,ctl:requestBodyProcessor=XML"
SecRule REQUEST_HEADERS:Content-Type "^application/(?:[a-z0-9.-]+[+])?json" \\
    "id:200001,phase:1,t:lowercase,pass,nolog,ctl:requestBodyProcessor=JSON"
"""


class ModSecurity:
    """libmodsecurity, without the rules for methods and media types, as the gateway."""

    def __init__(self, crs, level):
        import libmodsecurity
        self.engine, self.rules, self.found = libmodsecurity.ModSecurity(), libmodsecurity.RulesSet(), set()
        self.engine.set_rule_message_callback(lambda message: self.found.add(message.rule_id))
        paranoia = f'SecAction "id:900000,phase:1,nolog,pass,setvar:tx.blocking_paranoia_level={level}"'
        self.rules.load(RECOMMENDED + paranoia)
        for path in [crs / "crs-setup.conf.example", *sorted(crs.glob("rules/*.conf"))]:
            self.rules.load_from_uri(str(path))
        self.rules.load("SecRuleRemoveById 911100 920420")

    def refuses(self, raw):
        head, _, body = raw.partition(b"\r\n\r\n")
        line, *headers = head.decode(errors="replace").split("\r\n")
        method, target, version = (line.split(" ", 2) + ["", ""])[:3]
        self.found.clear()
        with self.engine.transaction(self.rules) as request:
            request.process_connection("10.0.0.1", 1000, "10.0.0.2", 80)
            request.process_uri(target, method, version.removeprefix("HTTP/"))
            for name, _, value in (header.partition(":") for header in headers):
                request.add_request_header(name, value.strip())
            request.process_request_headers()
            request.append_request_body(body)
            request.process_request_body()
        return 949110 in self.found


def add_options(parser):
    add_crs_option(parser)
    parser.add_argument("--texts", type=Path, default=size(None, SAMPLE_CRS.with_name("texts.txt")),
                        help="a file with a harmless text in each line")
    parser.add_argument("--libmodsecurity", action="store_true", help="compare with libmodsecurity")


async def reflect(request):
    """Plays the server of the tests for leaks. The request describes the response."""
    try:
        wanted = json.loads(request.body, strict=False)
    except ValueError:
        wanted = {}
    body = wanted.get("body", "").encode() or base64.b64decode(wanted.get("encodedBody", ""))
    headers = {name.lower(): value for name, value in wanted.get("headers", {}).items()}
    return wanted.get("status", 200), headers, body


def encode_stage(stage):
    """Returns the bytes of a request as go-ftw builds them, with which CRS runs its tests."""
    if "encoded_request" in stage:
        return base64.b64decode(stage["encoded_request"])
    headers = {name: str(value) for name, value in (stage.get("headers") or {}).items()}
    lower = {name.lower(): value for name, value in headers.items()}
    method, data = stage.get("method", "GET"), str(stage.get("data") or "")
    data = re.sub(r'\{\{ *"(.*?)" *\| *repeat (\d+) *\}\}', lambda found: found[1] * int(found[2]), data)
    completes = stage.get("autocomplete_headers", True)
    if completes and data:
        if "content-type" not in lower:
            headers["Content-Type"] = lower["content-type"] = FORM
        if lower["content-type"] == FORM and unquote_plus(data) == data:
            data = "&".join("=".join(map(quote_plus, pair.split("=", 1))) for pair in data.split("&"))
    if "multipart/form-data;" in lower.get("content-type", ""):
        data = data.replace("\n", "\r\n")
    if completes and "content-length" not in lower and (data or method in ("POST", "PUT", "PATCH")):
        headers["Content-Length"] = len(data.encode())
    lines = [f"{method} {stage.get('uri', '/')} {stage.get('version', 'HTTP/1.1')}"]
    return "\r\n".join([*lines, *(f"{name}: {value}" for name, value in headers.items()), "", data]).encode()


def read_tests(crs):
    """Yields the name, the request, the rules that must match, and the rules that must not."""
    for path in sorted(crs.glob("tests/regression/tests/**/*.yaml")):
        file = yaml.load(path.read_bytes(), yaml.CSafeLoader) or {}
        for test in file.get("tests") or []:
            stage = test["stages"][-1]
            log = stage["output"].get("log") or {}
            yield (f"{file['rule_id']}-{test['test_id']}", encode_stage(stage["input"]),
                   set(log.get("expect_ids") or []), set(log.get("no_expect_ids") or []))


def count_findings(node):
    lines = re.findall(r'^phalanx_waf_findings_total\{rule="(\d+)"\} (\d+)', node.metrics(), re.M)
    return collections.Counter({int(rule): int(count) for rule, count in lines})


def set_policy(node, **fields):
    node.put("policies/shield", {"type": "waf", "rules": "crs", "shadow": False, **fields})


def prepare(options):
    node, files = start_node(), read_rules(options.crs)
    node.put("rule_sets/crs", {"files": files})
    node.put("rule_sets/limited", {"files": files | {"plugins/limits-config.conf": LIMITS}})
    node.apply(policies={"shield": {"type": "waf", "shadow": False}}, upstreams={"u": upstream(Backend(reflect).port)},
               routes={"all": {"policies": ["shield"], "respond": {"status": 200}},
                       "reflect": route("/reflect", policies=["shield"], upstream="u")})
    tests = list(read_tests(options.crs))
    check(tests, f"{options.crs} has no tests: use the source archive of a release")
    return node, tests


def regression(options, node, tests):
    set_policy(node, rules="limited", paranoia=4, shadow=True, responses=True)
    malformed, failed, counts = [], [], count_findings(node)
    for name, raw, wanted, unwanted in tests:
        status, before, counts = send(node, raw), counts, count_findings(node)
        found = set(counts - before)
        if not wanted <= found or unwanted & found:
            (malformed if 200002 in found or status not in (200, 500) else failed).append(name)
    show(f"of {len(tests):,} tests, the expected rules match in", f"{len(tests) - len(malformed) - len(failed):,}")
    show("the request is malformed, and refused before the rule", f"{len(malformed)}: {' '.join(malformed)}")
    show("other differences", f"{len(failed)}: {' '.join(failed)}")
    # The real tests have known differences.
    check(options.crs != SAMPLE_CRS or not malformed + failed, "a test of the sample has failed")


def show_refusals(options, node, level, what, requests):
    set_policy(node, paranoia=level)
    ours = {name for name, raw in requests if send(node, raw) not in (200, 500)}
    show(f"level {level}, of {len(requests):,} {what}, Phalanx refuses", f"{len(ours):,}")
    if options.libmodsecurity:
        other = ModSecurity(options.crs, level)
        theirs = {name for name, raw in requests if other.refuses(raw)}
        other.engine.set_rule_message_callback(None)
        show("  libmodsecurity refuses", f"{len(theirs):,}")
        for who, only in ("Phalanx", ours - theirs), ("libmodsecurity", theirs - ours):
            show(f"  only {who} refuses", f"{len(only)}: {' '.join(sorted(only)[:40])}")


def refusals(options, node, tests):
    for level in 1, 4:
        show_refusals(options, node, level, "attacks", [(name, raw) for name, raw, wanted, _ in tests if wanted])
    if options.texts:
        texts = [(f"line-{number}", encode_request(f"/?q={quote_plus(text)}", HEADERS))
                 for number, text in enumerate(options.texts.read_text().splitlines(), 1)]
        for level in 1, 2:
            show_refusals(options, node, level, "texts", texts)


PARTS = [regression, refusals]
