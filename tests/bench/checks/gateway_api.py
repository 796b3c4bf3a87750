"""The conformance suite of the Kubernetes Gateway API, against the controller and a real API server.

Needs a checkout of https://github.com/kubernetes-sigs/gateway-api at v1.6.1, but no Go: a small
interpreter runs the source text of the tests, and Python stands in for the suite's helpers and pods.
Runs each test whose features the GatewayClass lists as supported, and prints those that fail.

Only one Gateway exists at a time, so the result is no official conformance report. A request case is
a request that a test repeats until it gets the expected answer three times in a row. A test also
fails for a wrong condition, or a wrong share of requests. A smoke run has no suite.
"""
import collections
import re
import sys
from pathlib import Path

from harness import kubernetes
from harness.conformance import pods
from harness.conformance.cluster import CLASS, Cluster
from harness.conformance.suite import Run, find_constants, find_tests
from harness.nodes import start_node
from harness.processes import check, until
from harness.report import print_heading, print_row, show
from harness.sizes import size

ADDRESS = "10.99.0.2"
CORE_FEATURES = {"Gateway", "HTTPRoute", "GRPCRoute", "ReferenceGrant"}


def add_options(parser):
    parser.add_argument("--checkout", type=Path, required=size(True, False), metavar="DIR",
                        help="the checkout of the Gateway API")
    parser.add_argument("--test", default="", metavar="REGEX", help="run only the tests with such a name")
    parser.add_argument("--wait", type=float, default=30, metavar="SECONDS",
                        help="the time after which an expectation fails (default: 30)")


def prepare(options):
    if not options.checkout:
        print("Skipped all parts: they need --checkout.")
        sys.exit()
    kubernetes.enter_namespace(options)
    server = kubernetes.ApiServer()
    api = server.client()
    api.install_crds(options.checkout / "config/crd/standard")
    api.grant("discovery")
    api.grant("gateway-api")
    cluster = Cluster(api, options.checkout / "conformance")
    pods.start_h2c()
    node = start_node("--proxy-tls", f"{ADDRESS}:443", "--http2-plain", "on", port=80, proxy_ip=ADDRESS)
    node.gwctl("secret", "set", "kubeconfig", input=server.kubeconfig())
    node.put("registries/suite",
             {"type": "kubernetes", "kubeconfig": "kubeconfig", "gateway_api": {"addresses": [ADDRESS]}})
    return cluster, node


def group_of(test):
    kind = re.match("HTTPRoute|GRPC|TLSRoute|BackendTLSPolicy|Gateway", test.name)[0].replace("GRPC", "GRPCRoute")
    return f"{'core' if test.features <= CORE_FEATURES else 'other'}, {kind}"


def conformance(options, cluster, node):
    constants = find_constants(options.checkout)
    listed = until(lambda: cluster.get(f"GatewayClass {CLASS}").get("status", {}).get("supportedFeatures"))
    features = {feature["name"] for feature in listed}
    check(CORE_FEATURES <= features, f"the GatewayClass supports only {features}")
    tests = [test for test in find_tests(options.checkout, constants) if test.features <= features]
    show("supported features without a test",
         ", ".join(features.difference(*(test.features for test in tests))) or "none")
    base = Run(cluster, constants, features, options.wait)
    base.conditions.gateways_are_ready([constants["InfrastructureNamespace"]])
    groups = collections.defaultdict(list)
    for test in tests:
        if re.search(options.test, test.name):
            cluster.clean(node)
            run = Run(cluster, constants, features, options.wait)
            run.run(test)
            groups[group_of(test)].append(run)
            show(test.name, f"{'FAILED' if run.failures else 'ok'}, {run.passed} of {run.cases} request cases")
            for failure in run.failures:
                print(f"  {failure}")
    print_heading("group", "tests that pass", "request cases that pass")
    for group, runs in sorted(groups.items()):
        print_row(group, f"{sum(not run.failures for run in runs)} of {len(runs)}",
                  f"{sum(run.passed for run in runs)} of {sum(run.cases for run in runs)}")
    check(not any(run.failures for runs in groups.values() for run in runs), "some tests have failed")


PARTS = [conformance]
