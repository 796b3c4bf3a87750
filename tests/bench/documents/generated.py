"""Documents for the rules that no schema shows: the names inside texts, and the limits of expressions.

The names come from the errors with which a node refuses an unknown name, or else from the docs or
the sources. So a new name gets its document without a change here.
"""
import bisect
import re
from collections.abc import Callable, Iterator

from harness import ROOT
from harness.nodes import Node
from harness.processes import check

from . import UPSTREAM, Document, encode, find_errors

UNKNOWN = "zzzzzzzz"
SIZE_MAX = 4096
WAF_SOURCES = "policies/waf/engine/src/rules"
# The parameters of the SecLang operators that don't accept `1`.
OPERATOR_PARAMETERS = {"ipmatch": "127.0.0.1", "pmf": "a.data", "pmfromfile": "a.data"}

# Returns the sections of a config that has this text in one field.
Field = Callable[[str], dict]


def in_route(**fields: object) -> dict:
    return {"upstreams": {"origin": UPSTREAM}, "routes": {"r": {"upstream": "origin", **fields}}}


def in_path(regex: str) -> dict:
    return in_route(match=[{"path": {"regex": regex}}])


def in_policy(kind: str, **fields: object) -> dict:
    return in_route(policies=["p"]) | {"policies": {"p": {"type": kind, **fields}}}


def in_sink(kind: str, **fields: object) -> dict:
    return {"upstreams": {"origin": UPSTREAM}, "sinks": {"s": {"type": kind, "upstream": "origin", **fields}}}


def in_transform(expression: str) -> dict:
    return in_policy("transform", request={"body": expression})


# Fields whose errors list their names, each with the text before that list, and an unknown name.
LISTED: dict[str, tuple[Field, str, str]] = {
    "the problem": (lambda name: in_sink("webhook", ignore=[name]), "The problems are", UNKNOWN),
    "the log field": (lambda name: in_sink("otlp", logs={"omit": [name]}), "Its fields are", UNKNOWN),
    "the WAF rule": (lambda name: in_policy("waf", shadow=False, **{"except": [{"rules": [int(name)]}]}), "only", "1"),
    "the WAF tag": (lambda name: in_policy("waf", shadow=False, **{"except": [{"tag": name}]}), "only", UNKNOWN),
}

# Fields with expressions. Each kind of field knows other variables.
EXPRESSIONS: dict[str, Field] = {
    "a request header": lambda text: in_route(request={"headers": {"set": {"x-a": f"{{{text}}}"}}}),
    "a response header": lambda text: in_route(response={"headers": {"set": {"x-a": f"{{{text}}}"}}}),
    "access_log": lambda text: in_route(access_log=text),
    "the log of a sink": lambda text: in_sink("otlp", logs={"when": text}),
    "authorize": lambda text: in_policy("authorize", deny=[{"when": text}]),
    "the key of a limit": lambda text: in_policy("rate-limit", by={"expression": text},
                                                 limit={"requests": 1, "per": "1s"}),
    "a transformed request": in_transform,
    "a transformed response": lambda text: in_policy("transform", response={"body": text}),
    "a composed response": lambda text: {"upstreams": {"origin": UPSTREAM}, "routes": {"r": {
        "compose": {"steps": {"a": {"upstream": "origin"}}, "respond": {"body": text}}}}},
}

# Each function returns the sections of a config, for a size.
GROWING: dict[str, Callable[[int], dict]] = {
    "nested lists in an expression": lambda n: in_transform(f"{'[' * n}1{']' * n}"),
    "nested loops in an expression": lambda n: in_transform(f"{'body.map(i, ' * n}1{')' * n}"),
    "word characters in a path": lambda n: in_path(rf"/o/[\w-]{{{n}}}"),
    "Unicode letters in a path": lambda n: in_path(rf"/o/\p{{L}}{{{n}}}"),
    "characters that can begin anywhere in a path": lambda n: in_path(f"/.*=.{{{n}}}"),
    "nested groups in a path": lambda n: in_path(f"/{'(' * n}a{')' * n}"),
    "word characters in an origin": lambda n: in_policy("cors", origins=[{"regex": rf"https://\w{{{n}}}\.example"}]),
    "word characters in `matches`": lambda n: in_transform(rf"request.path.matches('^/\\w{{{n}}}$')"),
    "pairs of characters in an expression": lambda n: in_transform(f"'{'ab' * n}'"),
}


def find_list(errors: list[str], before: str) -> list[str]:
    """Returns the names that an error lists after this text."""
    found = re.search(rf"{before} ([\w./-]+(?:, [\w./-]+)*)", "\n".join(errors))
    return found[1].split(", ") if found else []


def find_in_file(path: str, pattern: str) -> list[str]:
    found = re.findall(pattern, (ROOT / path).read_text(), re.M)
    check(found, f"{path} has nothing that matches `{pattern}`")
    return found


def list_names(node: Node) -> Iterator[Document]:
    for what, (field, before, unknown) in LISTED.items():
        errors = find_errors(node, field(unknown))
        names = find_list(errors, before)
        check(names, f"the errors for {what} `{unknown}` list no names after `{before}`: {errors}")
        for name in names:
            yield Document(f"{what} {name}", encode(field(name)))

    for row in find_in_file("docs/reference/policies/error-pages.md", r"^\| (`\{\{.*?) \|"):
        for placeholder in re.findall(r"\{\{\w+\}\}", row):
            sections = in_policy("error-pages", pages={"404": {"text": placeholder}})
            yield Document(f"the placeholder {placeholder}", encode(sections))


def list_functions(_node: Node) -> Iterator[Document]:
    functions = (ROOT / "docs/reference/expressions.md").read_text().partition("\n## Functions\n")[2]
    for example in re.findall(r"^\| `.*? \| `(.*?)` \| `", functions, re.M):
        yield Document(f"the expression {example}", encode(in_transform(example)))


def list_variables(node: Node) -> Iterator[Document]:
    for place, field in EXPRESSIONS.items():
        errors = find_errors(node, field(f"size({UNKNOWN}.a)"))
        roots = find_list(errors, "known here:")
        check(roots, f"the errors for an unknown variable in {place} list no names: {errors}")
        for variable in expand_members(node, field, roots):
            # Variables such as `request.headers` can only be used for one entry.
            forms = [field(f"size([{variable}{entry}]) > 0") for entry in ("", "['a']")]
            yield Document(f"the variable {variable} in {place}", encode(forms[bool(find_errors(node, forms[0]))]))


def expand_members(node: Node, field: Field, variables: list[str]) -> Iterator[str]:
    """Yields the variables, but each one that has members is replaced by them."""
    for variable in variables:
        if members := find_list(find_errors(node, field(f"size({variable}.{UNKNOWN})")), "its members are"):
            yield from expand_members(node, field, [f"{variable}.{member}" for member in members])
        else:
            yield variable


def list_seclang(_node: Node) -> Iterator[Document]:
    """Yields a rule set for each variable, operator and transformation of the WAF's rule language."""
    def document(variable: str = "ARGS", operator: str = "contains", transformation: str = "none") -> Document:
        parameter = OPERATOR_PARAMETERS.get(operator, "1")
        rule = f'SecRule {variable} "@{operator} {parameter}" "id:1,phase:4,deny,t:{transformation}"'
        return Document(f"the rule {rule}", encode(in_policy("waf", shadow=False, rules="rules")),
                        stored={"rule_sets/rules": {"files": {"a.conf": rule, "a.data": "attack"}}})

    for variable in find_in_file(f"{WAF_SOURCES}/target.rs", r'^ +\("(.+?)", Source::'):
        yield document(variable=variable)
    for arm in find_in_file(f"{WAF_SOURCES}/operator.rs", r'^ +("\w+"(?: \| "\w+")*) =>'):
        for operator in re.findall(r"\w+", arm):
            yield document(operator=operator)
    for transformation in find_in_file(f"{WAF_SOURCES}/transform.rs", r'^    \w+ "(\w+)"'):
        yield document(transformation=transformation)


def find_largest(node: Node, sections: Callable[[int], dict]) -> int:
    """Returns the largest size that the node accepts, or 0."""
    return bisect.bisect(range(1, SIZE_MAX + 1), False, key=lambda n: bool(find_errors(node, sections(n))))


def list_largest(node: Node) -> Iterator[Document]:
    for what, sections in GROWING.items():
        largest = find_largest(node, sections)
        check(largest, f"the node accepts no {what}: {find_errors(node, sections(1))}")
        yield Document(f"{largest} {what}", encode(sections(largest)))
