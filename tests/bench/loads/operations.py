"""The operations of the control plane, through the admin API, `gwctl` and the console."""
import json
from collections.abc import Callable
from typing import NamedTuple

from harness.client import AS_JSON
from harness.console import PAGES
from harness.nodes import WAIT, Node, many_routes, upstream
from harness.processes import check, temporary_file
from harness.sites import write_folder

from . import configs
from .configs import certificate, host_route, limit, rate_limit

# The exit code of `gwctl doctor`.
PROBLEM_FOUND = 8

# Gets a node, and a number that is new in each call.
Action = Callable[[Node, int], object]


class Operation(NamedTuple):
    name: str
    action: Action
    # Runs before each action, and is not measured.
    before: Action | None = None


class Config(NamedTuple):
    """Operations that are timed with `count` of these objects, and with ten times as many."""
    objects: str
    count: int
    create: Callable[[Node, int], None]
    operations: list[Operation]


def put(path: str, spec: Callable[[int], dict]) -> Action:
    """Returns an action that stores an object. `{}` in the path stands for the number."""
    return lambda node, number: node.put(path.format(number), spec(number))


def delete(path: str) -> Action:
    return lambda node, number: node.call("DELETE", f"/v1/{path.format(number)}?{WAIT}")


def get(*paths: str) -> Action:
    return lambda node, _number: [node.admin().fetch(f"/v1/{path}") for path in paths]


def gwctl(command: str, statuses: tuple[int, ...] = (0,)) -> Action:
    return lambda node, number: node.gwctl(*command.format(number).split(), statuses=statuses)


def issue_key(node: Node, _number: int) -> None:
    node.issue_key("c0")


def refuse_route(node: Node, number: int) -> None:
    spec = json.dumps(host_route(f"n{number}.test") | {"upstream": "missing"})
    status = node.admin().status("/v1/routes/refused", AS_JSON, spec, "PUT")
    check(400 <= status < 500, f"a route without its upstream has got {status}")


def send_document(command: str) -> Action:
    def send(node: Node, number: int) -> None:
        document = {"version": 1, "routes": {"sent": host_route(f"{command}{number}.test", "keys")}}
        node.gwctl(command, "-f", "-", input=json.dumps(document))

    return send


def set_files(kind: str, write: Callable[[int], object]) -> Action:
    return lambda node, number: node.gwctl(kind, "set", "files", write(number), "--wait", "all")


def route_changes(spec: dict) -> list[Operation]:
    """Returns the operations that delete and add the protected route `r1`."""
    add, remove = put("routes/r1", lambda _: spec), delete("routes/r1")

    def ensure_absent(node: Node, number: int) -> None:
        add(node, number)
        remove(node, number)

    return [Operation("API: delete a route", remove, add), Operation("API: add a route", add, ensure_absent)]


def require_client_certificates(node: Node, _number: int) -> None:
    node.put("certificates/mtls", certificate("mtls") | {"client": {"ca": certificate("ca")["chain"]}})


NEW_HOST = put("routes/n{}", lambda n: host_route(f"n{n}.test"))
DOCTOR = Operation("gwctl doctor, after a new key", gwctl("doctor", statuses=(0, PROBLEM_FOUND)), issue_key)

PLATFORM = [
    *route_changes(many_routes(2)["r1"] | {"policies": ["keys", "limit"]}),
    Operation("API: change a shared limit", put("policies/limit", lambda n: rate_limit(101 + n))),
    Operation("API: add an upstream", put("upstreams/n{}", lambda _: upstream(9))),
    Operation("API: add a consumer", put("consumers/n{}", lambda _: {})),
    Operation("API: issue a key", issue_key),
    Operation("API: delete a consumer", delete("consumers/d{}"), put("consumers/d{}", lambda _: {})),
    Operation("API: add a group", put("groups/n{}", lambda _: {})),
    Operation("API: add a secret", put("secrets/n{}", lambda n: {"value": f"secret-{n}"})),
    Operation("API: change a schema", put("schemas/n", lambda n: {"files": {"a.json": json.dumps({"maxLength": n})}})),
    Operation("API: add a TCP route", put("tcp_routes/n{}", lambda n: {"hosts": [f"db{n}.test"], "upstream": "u0"})),
    Operation("API: add a requirement",
              put("requirements/n{}", lambda n: {"for": [f"q{n}.test"], "policies": ["local"]})),
    Operation("API: change a sink", put("sinks/n", lambda n: {"type": "webhook", "upstream": "u0", "path": f"/{n}"})),
    Operation("API: add a team", put("teams/n{}", lambda n: {"owns": [f"team{n}.test"]})),
    Operation("API: a refused change", refuse_route),
    Operation("API: get a route", get("routes/r0")),
    Operation("API: list 50 routes", get("routes?limit=50")),
    Operation("API: list 50 consumers", get("consumers?limit=50")),
    Operation("API: list the keys of a consumer", get("keys?q=consumer=c1")),
    Operation("API: list 50 changes", get("history?limit=50")),
    Operation("gwctl route add", gwctl("route add g{0} --host g{0}.test --upstream origin --wait all")),
    Operation("gwctl route add, refused", gwctl("route add x --host x.test --upstream missing", statuses=(1,))),
    Operation("gwctl route get", gwctl("route get r0")),
    Operation("gwctl key create", gwctl("key create --consumer c0")),
    Operation("gwctl plan, one route", send_document("plan")),
    Operation("gwctl apply, one route", send_document("apply")),
    Operation("gwctl address-list set",
              set_files("address-list", lambda n: temporary_file("list", f"10.0.{n % 256}.1"))),
    Operation("gwctl site set", set_files("site", lambda n: write_folder({"index.html": b"%d" % n}))),
    Operation("gwctl route explain", gwctl("route explain GET http://r0.test/p0")),
    Operation("gwctl cluster status", gwctl("cluster status")),
    DOCTOR,
    *(Operation(f"console: {page}", get(*paths)) for page, paths in PAGES.items()),
    Operation("console: overview, after a new key", get(*PAGES["overview"]), issue_key),
]

CONFIGS = [
    Config("routes and consumers", 500, configs.platform, PLATFORM),
    Config("hosts with a requirement", 500, configs.customer_hosts, [
        Operation("API: add a route for a new host", NEW_HOST),
        Operation("API: change a timeout of their upstream",
                  put("upstreams/origin", lambda n: upstream(9) | {"timeout": {"connect": f"{1000 + n}ms"}})),
    ]),
    Config("policies", 1_000, configs.own_policies, [
        Operation("API: add a policy", put("policies/n{}", lambda _: rate_limit(100))),
        Operation("API: change a policy", put("policies/limit0", lambda n: rate_limit(101 + n))),
    ]),
    Config("groups", 500, configs.groups, [
        Operation("API: change the limit of a group",
                  put("groups/g0", lambda n: {"policies": {"limit": limit(n + 1)}})),
    ]),
    Config("templates", 200, configs.templates, [DOCTOR]),
    Config("regexes", 200, configs.regexes, route_changes(configs.regex_route(1))),
    Config("teams", 49, configs.teams, [
        Operation("API: apply ten routes of a team", lambda node, n: configs.apply_team_routes(node, "t0", n)),
    ]),
    Config("certificates", 150, configs.certificates, [
        Operation("API: add a certificate", put("certificates/n{}", lambda n: certificate(f"n{n}"))),
        Operation("API: add a route beside mTLS", NEW_HOST, require_client_certificates),
    ]),
]
