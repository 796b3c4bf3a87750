"""The suite's package `kubernetes`: what tests expect of the status of objects."""
import functools

from ..kubernetes import GATEWAY_GROUP
from ..processes import check
from .cluster import CONTROLLER, name_of
from .go import Package, Struct

NOT_READY = "gateway-api/skip-this-for-readiness"


def true(name, reason=None):
    return {"type": name, "status": "True", "reason": reason}


def check_conditions(owner, actual, expected=()):
    """All conditions must be for the generation of `owner`. An empty status or reason fits any."""
    check(actual and all(each.get("observedGeneration") == owner["metadata"]["generation"] for each in actual),
          f"no conditions for generation {owner['metadata']['generation']}: {actual}")
    for wanted in expected:
        fields = {name: value for name, value in wanted.items() if value}
        check(any(fields.items() <= each.items() for each in actual), f"expected {fields} in {actual}")


class Conditions:
    """`eventually` repeats a function until it raises no `Failure`."""

    def __init__(self, cluster, eventually):
        self.cluster, self.eventually = cluster, eventually

    def package(self):
        resolved = true("ResolvedRefs", "ResolvedRefs")
        # These get the test, the client and the timeouts first.
        functions = {
            "NamespacesMustBeReady": self.gateways_are_ready,
            "GWCMustHaveAcceptedConditionAny": lambda name:
                self.has("GatewayClass", {"name": name}, {"type": "Accepted"}),
            "GatewayClassMustHaveLatestConditions": functools.partial(self.has, "GatewayClass"),
            "GatewayMustHaveLatestConditions": functools.partial(self.has, "Gateway"),
            "GatewayMustHaveCondition": functools.partial(self.has, "Gateway"),
            "GatewayStatusMustHaveListeners": self.has_listeners,
            "GatewayMustHaveZeroRoutes": self.has_no_routes,
            "GatewayAndRoutesMustBeAccepted": lambda _, gateway, route, has_port, *routes:
                self.accepts(route.type, gateway, routes, has_port),
            "GatewayAndHTTPRoutesMustBeAccepted": lambda _, gateway, *routes:
                self.accepts("HTTPRoute", gateway, routes),
            "GatewayAndTLSRoutesMustBeAccepted": self.accepts_tls,
            "HTTPRouteMustHaveParents": self.has_parents,
            "HTTPRouteMustHaveLatestConditions": functools.partial(self.only_parent_has, "HTTPRoute", ()),
            "BackendTLSPolicyMustHaveCondition": functools.partial(self.parent_has, "BackendTLSPolicy")}
        for kind in "HTTPRoute", "TLSRoute":
            parent_has = functools.partial(self.parent_has, kind)
            functions |= {
                f"{kind}MustHaveCondition": parent_has,
                f"{kind}MustHaveResolvedRefsConditionsTrue": lambda *names, has=parent_has: has(*names, resolved),
                f"{kind}MustHaveNoAcceptedParents":
                    functools.partial(self.only_parent_has, kind, [{"type": "Accepted", "status": "False"}])}
        return Package(
            **{name: lambda *arguments, call=function: call(*arguments[3:]) for name, function in functions.items()},
            NewGatewayRef=lambda gateway, *listeners: Struct(gateway, listeners=listeners),
            BackendTLSPolicyMustHaveLatestConditions=self.policy_is_current,
            GetTLSSecret=lambda _, name: (*self.cluster.secrets[name["namespace"], name["name"]].values(), None),
            GetConfigMapData=lambda _, __, name: (self.cluster.get(name_of("ConfigMap", name))["data"], None))

    def expect(self, name, judge):
        """Waits until `judge` accepts the object and its status. Returns the object."""
        def attempt():
            found = self.cluster.get(name)
            judge(found, Struct(found.get("status", {})))
            return found

        return self.eventually(name, attempt)

    def has(self, kind, name, *conditions):
        return self.expect(name_of(kind, name), lambda found, status:
                           check_conditions(found, status["conditions"], conditions))

    def gateways_are_ready(self, namespaces):
        """Checks the present Gateway, and each that has not been checked yet."""
        for name in filter(None, [self.cluster.gateway, *self.cluster.unchecked]):
            metadata = self.cluster.gateways[name]["metadata"]
            if metadata["namespace"] in namespaces and metadata.get("annotations", {}).get(NOT_READY) != "true":
                self.has("Gateway", metadata, true("Accepted"), true("Programmed"))
        self.cluster.unchecked = []

    def has_listeners(self, gateway, expected):
        def kinds(listener):
            return {(kind.get("group", GATEWAY_GROUP), kind["kind"]) for kind in listener.get("supportedKinds", ())}

        def judge(found, status):
            check_conditions(found, status["conditions"])
            actual = {listener["name"]: listener for listener in status["listeners"] or ()}
            check(actual.keys() == {listener["name"] for listener in expected}, f"the listeners are {list(actual)}")
            for wanted in expected:
                listener = actual[wanted["name"]]
                check(kinds(wanted) <= kinds(listener) if kinds(wanted) else not kinds(listener),
                      f"expected the kinds {kinds(wanted)} in {listener}")
                check(listener["attachedRoutes"] == wanted.get("attachedRoutes", 0),
                      f"expected {wanted}, got {listener}")
                check_conditions(found, listener["conditions"], wanted.get("conditions", ()))

        self.expect(name_of("Gateway", gateway), judge)

    def has_no_routes(self, gateway):
        def judge(found, status):
            check_conditions(found, status["conditions"])
            check([each["attachedRoutes"] for each in status["listeners"] or ()] in ([], [0]), status["listeners"])

        self.expect(name_of("Gateway", gateway), judge)

    def parent_has(self, kind, name, gateway, *conditions):
        """Checks the entries for a Gateway in the status of a route or policy. Returns the object."""
        entries, field = ("ancestors", "ancestorRef") if kind == "BackendTLSPolicy" else ("parents", "parentRef")

        def fits(entry):
            reference = {"namespace": name["namespace"]} | entry[field]
            wanted = {"group": GATEWAY_GROUP, "kind": "Gateway",
                      "namespace": gateway["namespace"], "name": gateway["name"]}
            return entry["controllerName"] == CONTROLLER and wanted.items() <= reference.items()

        def judge(found, status):
            for entry in status[entries] or ():
                check_conditions(found, entry["conditions"])
            own = [each for entry in filter(fits, status[entries] or ()) for each in entry["conditions"]]
            check_conditions(found, own, conditions)

        self.cluster.use_gateway(name_of("Gateway", gateway))
        return self.expect(name_of(kind, name), judge)

    def only_parent_has(self, kind, conditions, route):
        """Unlike the suite, this does not accept a route without a status."""
        [parent] = self.cluster.get(name_of(kind, route))["spec"]["parentRefs"]
        found = self.parent_has(kind, route, {"namespace": route["namespace"]} | parent, *conditions)
        check(len(found["status"]["parents"]) == 1, f"expected one parent: {found['status']}")

    def has_parents(self, route, parents, needs_namespace):
        for parent in parents:
            found = self.parent_has("HTTPRoute", route, parent["parentRef"], *parent["conditions"])
            check(not needs_namespace or all("namespace" in each["parentRef"] for each in found["status"]["parents"]),
                  f"a parent has no namespace: {found['status']}")

    def policy_is_current(self, _, policy):
        for ancestor in policy.get("status", {}).get("ancestors", ()):
            check_conditions(policy, ancestor["conditions"])

    def accepts(self, kind, gateway, routes, has_port=True):
        """Returns the address of the Gateway."""
        def judge(found, status):
            check_conditions(found, status["conditions"])
            check(status["addresses"] and status["addresses"][0].get("type") and status["listeners"], status)
            for listener in status["listeners"]:
                check_conditions(found, listener["conditions"], map(true, ("ResolvedRefs", "Accepted", "Programmed")))

        for route in routes:
            # The suite doesn't ask for `Programmed`. Without it, a 404 could come from an older config.
            self.parent_has(kind, route, gateway, true("Accepted", "Accepted"), true("Programmed"))
        found = self.expect(name_of("Gateway", gateway), judge)
        listeners, address = found["spec"]["listeners"], found["status"]["addresses"][0]["value"]
        named = [listener for listener in listeners if listener["name"] in gateway["listeners"][:1]]
        return f"{address}:{(named or listeners)[0]['port']}" if has_port else address

    def accepts_tls(self, _, gateway, *routes):
        address = self.accepts("TLSRoute", gateway, routes)
        return address, routes and self.cluster.get(name_of("TLSRoute", routes[-1]))["spec"].get("hostnames")
