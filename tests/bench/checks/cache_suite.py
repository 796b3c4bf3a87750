"""The public test suite for HTTP caches, against the policy `cache`.

Needs Node.js, and a checkout of https://github.com/http-tests/cache-tests after `npm install`.
Runs all tests with the plain policy and with all its options, which takes six minutes. Prints the
tests that fail. A smoke run has no suite, and only checks that both policies store a page.
"""
import json
import os
import socket
from pathlib import Path

from cases.cache import Target, configure
from harness.nodes import start_node
from harness.processes import Process, free_port, run, until
from harness.report import show
from harness.sizes import size

POLICIES = {
    "{type: cache}": {"type": "cache"},
    "all options": {
        "type": "cache", "heuristic": 0.1, "set_cookie": "store", "client_directives": "honor",
        "ttl": {"400": "1s"},
        "stale": {"while_revalidate": "0s", "if_error": "1m"}},
}
# Counts like the pages of the suite: a test fails if any of its dependencies fails.
COUNT = """
import fs from 'fs'
const { determineTestResult } = await import(process.cwd() + '/test-engine/lib/results.mjs')
const suites = (await import(process.cwd() + '/tests/index.mjs')).default
const results = JSON.parse(fs.readFileSync(0))
const rows = suites.flatMap(suite => suite.tests).filter(test => test.id in results)
console.log(JSON.stringify(rows.map(test => [
  test.kind ?? 'required', test.id, determineTestResult(suites, test.id, results)[2], results[test.id][1] ?? ''])))
"""


def add_options(parser):
    parser.add_argument("--suite", type=Path, required=size(True, False), help="the checkout of the suite")
    parser.add_argument("--id", default="", help="run only this test, and show its messages")


def suite_environment(port, **settings):
    settings = {"protocol": "http", "port": str(port), "id": "", "pidfile": os.devnull} | settings
    return os.environ | {f"npm_package_config_{name}": value for name, value in settings.items()}


def start_suite_server(folder):
    port = free_port()
    server = Process("node", "test-engine/server/server.mjs", cwd=folder, env=suite_environment(port))
    server.port = port
    server.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return server


def run_suite(options, node, server):
    environment = suite_environment(server.port, base=f"http://127.0.0.1:{node.port}", id=options.id)
    output = run("node", "--no-warnings", "test-engine/cli.mjs", cwd=options.suite, env=environment).stdout
    if options.id:
        print(output)
        return
    rows = json.loads(run("node", "--input-type=module", "-e", COUNT, cwd=options.suite, input=output).stdout)
    for kind in "required", "optimal":
        tests = [row for row in rows if row[0] == kind]
        failed = [row for row in tests if row[2] != "✅"]
        for _, test, result, reason in failed:
            print(f"  {result} {test}: {reason}")
        show(f"{kind} tests that pass", f"{len(tests) - len(failed)} of {len(tests)}")


def suite(options):
    server = start_suite_server(options.suite) if options.suite else Target()
    for name, policy in POLICIES.items():
        print(f"\n{name}", flush=True)
        node = configure(start_node(), server, policy)
        if options.suite:
            run_suite(options, node, server)
        else:
            until(lambda: node.client().send_request("/cold/page").getheader("age"))


PARTS = [suite]
