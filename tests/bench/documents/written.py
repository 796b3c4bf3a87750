"""The documents that people have written: those of the docs and of the scenarios."""
import json
import re
import textwrap
from collections.abc import Iterator

import yaml

from harness import ROOT
from harness.nodes import Node

from . import Document

BLOCK = re.compile(r"^ *```(yaml|yaml,part)\n(.*?)^ *```", re.M | re.S)
# A part of a config is a document if it begins with a whole section.
SECTION = re.compile(r"(upstreams|policies|groups|consumers|routes|tcp_routes|sinks|requirements):\n  [\w.-]+:")


class Loader(yaml.SafeLoader):
    """Reads `on`, `off`, `yes`, `no` and dates as strings, like YAML 1.2."""

    yaml_implicit_resolvers = {
        first: [(tag, pattern) for tag, pattern in resolvers
                if not tag.endswith(":timestamp") and (not tag.endswith(":bool") or first in "tTfF")]
        for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()}


def parse(text: str) -> dict:
    # PyYAML refuses the `?` in `{target: /a?b}`, so a character for private use stands in for it.
    parsed = yaml.load(text.replace("?", "\ue000"), Loader)
    return json.loads(json.dumps(parsed, ensure_ascii=False).replace("\ue000", "?"))


def read_docs(_node: Node) -> Iterator[Document]:
    for page in ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md")):
        content = page.read_text()
        for block in BLOCK.finditer(content):
            line = content.count("\n", 0, block.start()) + 1
            name, text = f"{page.relative_to(ROOT)}:{line}", textwrap.dedent(block[2])
            if block[1] == "yaml":
                yield Document(name, text)
            # A text with an ellipsis is shortened, and one with `!value` needs other files.
            elif SECTION.match(text) and "…" not in text and "!value " not in text:
                yield Document(name, f"version: 1\n{text}")


def read_scenarios(_node: Node) -> Iterator[Document]:
    for file in sorted(ROOT.glob("tests/scenarios/*.yaml")):
        ports = {}
        text = file.read_text()
        for origin in re.findall(r"<origin\.[\w-]+>", text):
            text = text.replace(origin, f"127.0.0.1:{ports.setdefault(origin, len(ports) + 1)}")
        scenario = parse(text)

        name = str(file.relative_to(ROOT))
        secrets = {f"secrets/{secret}": {"value": value} for secret, value in scenario.get("secrets", {}).items()}
        yield Document(name, json.dumps(scenario["config"]), stored=secrets)
        for number, step in enumerate(scenario["steps"], 1):
            if "apply" in step:
                text = json.dumps(step["apply"])
                yield Document(f"{name}, step {number}", text, is_addition=True, team=step.get("team"))
