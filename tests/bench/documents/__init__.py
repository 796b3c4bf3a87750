"""The config documents of the check `upgrade_configs`."""
import json
from typing import NamedTuple

from harness.client import AS_JSON
from harness.nodes import Node, upstream
from harness.processes import check

# Nothing listens at this address.
UPSTREAM = upstream(1)


class Document(NamedTuple):
    # Where the document is from, for messages.
    name: str
    # YAML or JSON.
    text: str
    # True if it is applied on top of the previous document, and not to an empty config.
    is_addition: bool = False
    team: str | None = None
    # The objects that it needs and can't contain, by their paths in the admin API, such as `secrets/a`.
    stored: dict[str, dict] | None = None


def encode(sections: dict) -> str:
    return json.dumps({"version": 1, **sections})


def send(node: Node, method: str, path: str, body: dict | None = None) -> list[str]:
    """Sends a change. Returns the messages with which the node refuses it."""
    response = node.admin().send_request(f"/v1/{path}", AS_JSON, None if body is None else json.dumps(body), method)
    check(response.status < 500, f"{path}: {response.status} {response.body[:500]}")
    if response.status < 300:
        return []
    problem = json.loads(response.body)
    return [violation["message"] for violation in problem.get("violations", [])] or [problem["detail"]]


def find_errors(node: Node, sections: dict) -> list[str]:
    """Returns the messages with which a node would refuse a document. Changes nothing."""
    return send(node, "POST", "apply", {"document": encode(sections), "dry_run": True})
