"""Bans, and routes with a password."""
import base64

from .nodes import Node
from .processes import until

USER, PASSWORD = "ann", "open-sesame"
BASIC = {"type": "basic", "users": {"secret": "users"}}
# The reasons of docs/recipes/attacks.md.
REASONS = ["password_wrong", "key_unknown", "key_malformed", "attack_found"]


def ban(requests: int = 10, per: str = "10m", failures: list[str | int] = REASONS) -> dict:
    return {"type": "rate-limit", "by": "address", "failures": failures, "limit": {"requests": requests, "per": per}}


def encode_login(password: str) -> str:
    """Returns the text after `Authorization: Basic`."""
    return base64.b64encode(f"{USER}:{password}".encode()).decode()


def store_user(node: Node) -> None:
    """Stores the secret that `BASIC` names."""
    node.put("secrets/users", {"value": f"{USER}:{PASSWORD}"})


def wait_until_limits_are_shared(nodes: list[Node]) -> None:
    until(lambda: all(node.call("GET", "/v1/limits")["nodes"] == len(nodes) for node in nodes))
