"""Fills the replicated state of a cluster, and compares the copies that its nodes have."""
import collections
import concurrent.futures
import contextlib
import itertools
from collections.abc import Iterator
from urllib.parse import urlencode

from .nodes import Node, route
from .processes import check, until

TEAMS = "busy", "quiet"
# The owners of the changes, in turn. `None` is the platform. From feature level 3 on, a full
# history drops the changes of the busiest owner first, and below it the oldest changes.
TURNS = "busy", None, "busy", "quiet", "busy"
CONSUMER = "customer"
WRITERS = 4

# The responses of a node, by their paths in the admin API.
State = dict[str, object]


def qualify(name: str, team: str | None) -> str:
    return f"{team}.{name}" if team else name


class Workload:
    """Changes of routes, consumers and API keys by several owners, and requests that a quota counts."""

    def __init__(self, node: Node) -> None:
        self.numbers = itertools.count()
        # The admitted requests, by the key of the quota.
        self.admitted = collections.Counter()
        node.apply(
            teams={team: {"owns": [f"{team}.test"]} for team in TEAMS},
            policies={"plan": {"type": "quota", "by": {"header": "x-tenant"},
                               "limit": {"requests": 1_000_000, "per": "month"}}},
            routes={"counted": route("/counted", hosts=["platform.test"], policies=["plan"])})
        for team in None, *TEAMS:
            node.put(f"consumers/{qualify(CONSUMER, team)}", {})

    def change(self, node: Node) -> None:
        """Changes a route of the next owner, and then only a consumer. Sometimes also issues or revokes a key."""
        number = next(self.numbers)
        team = TURNS[number % len(TURNS)]
        consumer = qualify(CONSUMER, team)
        labels = {"number": str(number)}
        with contextlib.closing(node.admin()) as admin:
            spec = route("/changing", hosts=[f"{team or 'platform'}.test"], labels=labels)
            admin.call("PUT", f"/v1/routes/{qualify('changing', team)}", spec)
            admin.call("PUT", f"/v1/consumers/{consumer}", {"labels": labels})
            if number % 7 == 0:
                key = admin.call("POST", "/v1/keys", {"consumer": consumer})
                if number % 21:
                    admin.call("DELETE", f"/v1/keys/{key['id']}")

    def run(self, nodes: list[Node], rounds: int) -> None:
        """Uses the quota on each of these nodes, and calls `change` this many times."""
        for node, tenant in itertools.product(nodes, ("steady", f"new-{self.admitted.total()}")):
            with contextlib.closing(node.client()) as client:
                client.fetch("/counted", {"host": "platform.test", "x-tenant": tenant})
            self.admitted[f"x-tenant {tenant}"] += 1
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(self.change, itertools.islice(itertools.cycle(nodes), rounds)))

    def wait_until_replicated(self, node: Node) -> None:
        """Waits until the node's replicated state has exactly the admitted requests. Nodes store counts every 5 s."""
        def has_all() -> bool:
            usage = read_usage(node)
            check(usage == self.admitted, f"the node has stored the usage {usage}, and not {dict(self.admitted)}")
            return True

        until(has_all, 30)


def read_usage(node: Node) -> dict[str, int]:
    """Returns the counts in the node's own state. The field `used` would include the counts of other nodes."""
    # A month may end during the run.
    return {row["by"]: row["replicated"] + row.get("previous", 0)
            for row in node.call("GET", "/v1/usage?limit=100000")["items"]}


def read_state(node: Node) -> State:
    """Returns the responses that a node takes from its own state, once it has applied all committed changes."""
    state = {}

    def read(resource: str, **parameters: object) -> dict:
        query = urlencode({name: value for name, value in parameters.items() if value is not None})
        response = node.call("GET", f"/v1/{resource}?{query}&consistency=linearizable")
        state[f"{resource}?{query}"] = response
        return response

    read("audit", limit=100_000)
    read("keys", limit=10_000)
    for team in None, *TEAMS:
        read("config", team=team)
        history = read("history", team=team, limit=1000)
        # A list has at most 1,000 changes, so only the lists by object reach the oldest changes.
        read("history", team=team, limit=1000, route=qualify("changing", team))
        read("history", team=team, limit=1000, consumer=qualify(CONSUMER, team))
        # This needs the oldest versions of the objects.
        read("diff", team=team, **{"from": history["since"]})
    return state


def find_differences(first: object, second: object, path: str = "") -> Iterator[str]:
    """Yields the places at which two JSON values differ, with both values."""
    if first == second:
        return
    if isinstance(first, dict) and isinstance(second, dict):
        for key in first | second:
            yield from find_differences(first.get(key), second.get(key), f"{path}/{key}")
    elif isinstance(first, list) and isinstance(second, list):
        if len(first) != len(second):
            yield f"{path}: {len(first)} and {len(second)} items"
        for index, pair in enumerate(zip(first, second, strict=False)):
            yield from find_differences(*pair, f"{path}/{index}")
    else:
        yield f"{path}: {first!r:.200} and {second!r:.200}"
