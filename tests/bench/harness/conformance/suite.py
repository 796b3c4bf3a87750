"""Finds the suite's tests, and runs each with the packages that it imports."""
import collections
import contextlib
import http.client
import math
import re
import time
import uuid
from typing import NamedTuple

from ..kubernetes import GATEWAY_GROUP
from ..processes import Failure, check
from . import traffic
from .cluster import CONTROLLER, name_of
from .conditions import Conditions
from .go import File, Package, Struct, read_constants

# These are the suite's numbers.
SUCCESSES_IN_A_ROW = 3
SAMPLES = 500
WEIGHT_TOLERANCE, WEIGHT_ATTEMPTS = 0.05, 10
MIRROR_DEVIATIONS, MIRROR_ATTEMPTS = 3, 5


class Test(NamedTuple):
    name: str
    features: set
    manifests: list
    text: str


def find_constants(checkout):
    patterns = ("apis/v1/*.go", "pkg/features/*.go", "conformance/utils/suite/consts.go",
                "conformance/utils/roundtripper/*.go")
    return read_constants(*(path for pattern in patterns for path in checkout.glob(pattern)))


def find_tests(checkout, constants):
    for path in sorted(checkout.glob("conformance/tests/*.go")):
        text = path.read_text()
        for head in re.findall(r"ConformanceTest\{$(.*?)^\tTest:", text, re.M | re.S):
            yield Test(re.search(r'ShortName: +"(\w+)"', head)[1],
                       {constants[name] for name in re.findall(r"features\.(Support\w+)", head)},
                       re.findall(r'"(tests/\S+\.yaml)"', head), text)


def ignore(*_):
    return None


def fail(*arguments):
    raise Failure(" ".join(map(str, arguments)))


def add_request_id(case, request_id):
    for request in filter(None, (case["request"], (case["expectedRequest"] or {}).get("request"))):
        request["path"] += f"{'&' if '?' in request['path'] else '?'}id={request_id}"


def compare_weights(send, weights):
    """Returns an error, or `None`."""
    answers = [send() for _ in range(SAMPLES)]
    if errors := [error for _, error in answers if error]:
        return errors[0]
    counts = collections.Counter(pod.rsplit("-", 2)[0] for pod, _ in answers)
    is_right = counts.keys() == {name for name, weight in weights.items() if weight} and all(
        abs(counts[name] / SAMPLES - weight) <= WEIGHT_TOLERANCE for name, weight in weights.items())
    return None if is_right else f"got {counts}"


class Run:
    """One run of a test. `failures` has a text for each. `cases` and `passed` count its request cases."""

    def __init__(self, cluster, constants, features, wait_s):
        self.cluster, self.constants, self.features, self.wait_s = cluster, constants, features, wait_s
        self.failures, self.cases, self.passed = [], 0, 0
        self.conditions = Conditions(cluster, self.eventually)

    def eventually(self, what, attempt, in_a_row=1):
        """Repeats `attempt` until it has not failed so many times in a row, and returns its result."""
        deadline = time.monotonic() + self.wait_s
        while True:
            try:
                return [attempt() for _ in range(in_a_row)][-1]
            except (Failure, OSError, http.client.HTTPException) as error:
                check(time.monotonic() < deadline, f"{what}: {error}")
                time.sleep(0.02)

    @contextlib.contextmanager
    def step(self):
        """A failure ends only this block."""
        try:
            yield
        except Failure as failure:
            self.failures.append(str(failure))

    def case(self, what, attempt):
        self.cases += 1
        with self.step():
            self.eventually(what, attempt, SUCCESSES_IN_A_ROW)
            self.passed += 1

    def expect_response(self, address, case, *tls):
        self.case(case["request"], lambda: traffic.judge(case, *traffic.send(address, case, *tls)))

    def expect_failure(self, address, case):
        def attempt():
            status = traffic.send(address, case)[1]["status"]
            if status == 200:
                self.failures.append(f"{case['request']}: got 200")
            check(status not in {200, *traffic.TIMEOUTS}, f"got {status}")

        self.case(case["request"], attempt)

    def expect_copies(self, mirrors, path):
        for mirror in mirrors:
            pod = self.cluster.pod(mirror["backendRef"])
            self.eventually(pod.name, lambda: check(path in pod.paths, f"no copy of {path}"))

    def packages(self):
        """The first arguments of most functions are the test, a client and the timeouts."""
        def check_response(_, __, seen, response, case):
            traffic.judge(case, seen, response)

        return {
            "kubernetes": self.conditions.package(),
            "http": Package(
                MakeRequestAndExpectEventuallyConsistentResponse=lambda *given: self.expect_response(*given[3:]),
                MakeRequestAndExpectFailure=lambda *given: self.expect_failure(*given[3:]),
                ExpectMirroredRequest=lambda *given: lambda: self.expect_copies(*given[3:5]),
                MakeRequest=lambda _, case, address, *__: (address, case), CompareRoundTrip=check_response,
                AddEntropy=ignore),
            "grpc": Package(
                MakeRequestAndExpectEventuallyConsistentResponse=lambda *given:
                    self.case(given[4], lambda: traffic.judge_grpc(*given[3:])),
                AddEntropy=ignore),
            "tls": Package(
                MakeTLSRequestAndExpectEventuallyConsistentResponse=lambda *given:
                    self.expect_response(given[3], given[8], given[4], given[7]),
                MakeTLSConnectionAndExpectEventuallyConnectionRejection=lambda *given:
                    self.case(f"rejection of {given[3]}", lambda: traffic.judge_rejection(*given[2:]))),
            "tcp": Package(MakeTCPRequestAndExpectEventuallyValidResponse=lambda *given:
                           self.case(given[6], lambda: traffic.judge_passthrough(*given[2:5], given[6]))),
            "weight": Package(MaxTestRetries=WEIGHT_ATTEMPTS, NewFunctionBasedSender=lambda send: send,
                              TestWeightedDistribution=compare_weights),
            "require": Package(
                NoError=lambda _, error, *__: check(error is None, error),
                NoErrorf=lambda _, error, *__: check(error is None, error),
                NotEqual=lambda _, left, right, message: check(left != right, message),
                Lenf=lambda _, items, count, message: check(len(items) == count, message)),
            # The last part of the path of both the Gateway API and the API of Kubernetes.
            "v1": Package(True, **self.constants, ConditionTrue="True", ConditionFalse="False",
                          GroupVersion=Struct(group=GATEWAY_GROUP)),
            **dict.fromkeys(["suite", "roundtripper", "features"], Package(**self.constants)),
            "codes": Package(OK="OK", Unimplemented="UNIMPLEMENTED"),
            "context": Package(Background=ignore, TODO=ignore, WithTimeout=lambda *_: (None, ignore)),
            "client": Package(MergeFrom=ignore), "uuid": Package(NewString=uuid.uuid4),
            "fmt": Package(Errorf=lambda *parts: str(parts)), "strings": Package(HasPrefix=str.startswith)}

    def arguments(self):
        """Returns `t` and `suite`, the arguments of a test."""
        cluster = self.cluster

        def subtest(_, function):
            with self.step():
                function(t)

        def get(_, name, target):
            target.update(cluster.get(name_of(target.type, name)))

        def patch(_, changed, __):
            cluster.patch(name_of(changed.type, changed["metadata"]),
                          {name: changed[name] for name in ("spec", "data") if name in changed})

        def create(*given):
            for each in given[3]:
                cluster.create(name_of(each.type, each["metadata"]), each)

        def call(_, address, case, __):
            code, _, seen = traffic.call_grpc(address, case)
            context = Package(GetPod=lambda: seen["pod"])
            return Struct(code=code, response=Package(GetAssertions=lambda: Package(GetContext=lambda: context))), None

        t = Package(Run=subtest, Fatal=fail, Fatalf=fail,
                    **dict.fromkeys("Parallel Helper Log Logf Context".split(), ignore))
        return t, Package(
            Client=Package(Get=get, Patch=patch,
                           Delete=lambda _, each: cluster.delete(name_of(each.type, each["metadata"]))),
            Applier=Package(MustApplyObjectsWithCleanup=create), GRPCClient=Package(SendRPC=call),
            RoundTripper=Package(CaptureRoundTrip=lambda request: (*traffic.send(*request), None)),
            SupportedFeatures=Package(Has=lambda feature: feature in self.features),
            ControllerName=CONTROLLER, TimeoutConfig=Struct(), Clientset=None, CleanupTestResources=True)

    def run(self, test):
        file = File(test.text, self.packages(), {"GetTestCaseName": ignore, "AddRequestIDQueryParam": add_request_id})
        with self.step():
            for manifest in test.manifests:
                self.cluster.load(manifest)
            if test.name in REWRITTEN:
                gateway, route = (file.value(rf"\b{name} +:?=", ns=self.constants["InfrastructureNamespace"])
                                  for name in ("gwNN", "routeNN"))
                address = self.conditions.accepts("HTTPRoute", Struct(gateway, listeners=()), [route])
                self.conditions.package().HTTPRouteMustHaveResolvedRefsConditionsTrue(None, None, None, route, gateway)
                REWRITTEN[test.name](self, file, address, route["namespace"])
            else:
                file.value(rf'ShortName: +"{test.name}"(?s:.*?)^\tTest:')(*self.arguments())


def service_types(run, file, address, namespace):
    backend = {"namespace": namespace, "name": run.constants["InfraBackendServiceNameV1"]}
    manual = file.value("typeManualEndpointSlices =")
    for service in manual:
        endpoints = [{"addresses": [run.cluster.pod(backend).address], "conditions": {"ready": True}}]
        run.cluster.patch(f"EndpointSlice {namespace}/{service}-ip4", {"endpoints": endpoints})
    for service in manual + file.value("typeManaged ="):
        run.expect_response(address,
                            Struct(request=Struct(path=f"/{service}"), backend=backend["name"], namespace=namespace))


def percentage_mirror(run, file, address, namespace):
    def has_right_shares(case):
        add_request_id(case, uuid.uuid4())
        for _ in range(SAMPLES):
            traffic.judge(case, *traffic.send(address, case))
        shares = [(run.cluster.pod(mirror["backendRef"]).paths.count(case["request"]["path"]), mirror["percent"] / 100)
                  for mirror in case["mirroredTo"]]
        return all(abs(count - SAMPLES * share) <= MIRROR_DEVIATIONS * math.sqrt(SAMPLES * share * (1 - share))
                   for count, share in shares)

    for case in file.value("testCases :=", ns=namespace):
        run.expect_response(address, case)
        check(any(has_right_shares(case) for _ in range(MIRROR_ATTEMPTS)), f"{case['request']}: wrong share of copies")


def websocket(run, _file, address, _namespace):
    run.case("a WebSocket", lambda: traffic.judge_websocket(address))


# The tests that use more of Go and its libraries than `go` has.
REWRITTEN = {"HTTPRouteServiceTypes": service_types, "HTTPRouteRequestPercentageMirror": percentage_mirror,
             "HTTPRouteBackendProtocolWebSocket": websocket}
