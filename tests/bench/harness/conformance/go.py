"""Runs what `go_syntax` has parsed.

A struct has the field names of JSON, so it can go to the API server. Functions of packages are Python
functions, which raise `Failure` in place of returning an error. Anything unknown raises another
exception, so a test never passes because a part of it was not understood.
"""
import copy
import operator
import re
from collections import ChainMap

from .go_syntax import Parser

OPERATORS = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt, "+": operator.add,
             "-": operator.sub, "*": operator.mul}


def convert(value):
    """A conversion to another type, or `new`."""
    return value


BUILTINS = {
    "nil": None, "true": True, "false": False, "string": convert, "int32": convert, "new": convert,
    "len": lambda value: len(value or ()), "append": lambda items, *more: [*(items or ()), *more],
    "make": lambda *_: []}


class Struct(dict):
    """A field that is not set is `None`. `type` is the name of the type of a literal."""

    type = None

    def __missing__(self, _):
        return None

    def DeepCopy(self):
        return copy.deepcopy(self)


class Package:
    """The names that a package exports. With `has_types`, each other name is a type."""

    def __init__(self, has_types=False, **names):
        self.has_types, self.names = has_types, names

    def __getattr__(self, name):
        return self.names.get(name, convert) if self.has_types else self.names[name]


def json_name(field):
    """`CACertificateRefs` becomes `caCertificateRefs`."""
    name = re.sub(r"^[A-Z]+?(?=[A-Z][a-z]|$)|^[A-Z]", lambda found: found[0].lower(), field)
    return "metadata" if field == "ObjectMeta" else name


def read_constants(*paths):
    """Returns the constants in these files that are strings."""
    pattern = r'^(?:\t|const )([A-Z]\w*)(?: +\w+)? += "([^"]*)"'
    return {name: value for path in paths for name, value in re.findall(pattern, path.read_text(), re.M)}


class Return(Exception):
    pass


class File:
    """`packages` has the packages by the last part of their path. `methods` are those of all structs."""

    def __init__(self, text, packages, methods):
        self.text, self.methods, self.deferred = text, methods, []
        self.globals = ChainMap({}, BUILTINS)
        for alias, last in re.findall(r'^\t(?:(\w+) )?"\S*?([\w-]+)"$', text, re.M):
            self.globals[alias or last] = packages.get(last, Package())

    def after(self, pattern):
        """Returns a parser for the text after the first match."""
        found = re.search(pattern, self.text, re.M)
        if not found:
            raise NameError(f"the file has no `{pattern}`")
        return Parser(self.text[found.end():])

    def value(self, pattern, **variables):
        """Returns the value of the expression after the first match."""
        return self.run(self.after(pattern).expression(), self.globals.new_child(variables))

    def run(self, node, scope):
        return getattr(self, f"run_{node[0]}")(scope, *node[1:])

    def run_constant(self, _, value):
        return value

    def run_type(self, _):
        return convert

    def run_name(self, scope, name):
        if name in scope:
            return scope[name]
        if f"\nvar {name} =" in self.text:
            return self.value(rf"^var {name} =")
        return self.run(self.after(rf"^func {name}\b").function(), self.globals)

    def run_not(self, scope, node):
        return not self.run(node, scope)

    def run_binary(self, scope, symbol, left, right):
        left = self.run(left, scope)
        if symbol in ("&&", "||"):
            return self.run(right, scope) if bool(left) == (symbol == "&&") else left
        return OPERATORS[symbol](left, self.run(right, scope))

    def run_field(self, scope, node, name):
        value = self.run(node, scope)
        if not isinstance(value, dict) or hasattr(value, name):
            return getattr(value, name)
        if name in self.methods:
            return lambda *arguments: self.methods[name](value, *arguments)
        return value.get(json_name(name), value.get("metadata", {}).get(json_name(name)))

    def run_index(self, scope, node, index):
        return self.run(node, scope)[self.run(index, scope)]

    def run_call(self, scope, function, arguments):
        values = []
        for node, is_spread in arguments:
            value = self.run(node, scope)
            values.extend(value if is_spread else [value])
        return self.run(function, scope)(*values)

    def run_literal(self, scope, of_type, elements):
        if of_type[0] == "slice":
            return [self.run(value, scope) for _, value in elements]
        if of_type[0] == "map":
            return {self.run(key, scope): self.run(value, scope) for key, value in elements}
        struct = Struct({json_name(key[1]): self.run(value, scope) for key, value in elements})
        struct.type = of_type[1]
        return struct

    def run_function(self, scope, names, body):
        def function(*arguments):
            self.deferred.append([])
            try:
                return self.run(body, scope.new_child(dict(zip(names, arguments, strict=True))))
            except Return as returned:
                return returned.args[0] if len(returned.args) == 1 else returned.args
            finally:
                for node, its_scope in reversed(self.deferred.pop()):
                    self.run(node, its_scope)

        return function

    def run_defer(self, scope, node):
        self.deferred[-1].append((node, scope))

    def run_return(self, scope, nodes):
        raise Return(*(self.run(node, scope) for node in nodes))

    def run_group(self, scope, statements):
        for statement in statements:
            self.run(statement, scope)

    def run_block(self, scope, statements):
        self.run_group(scope.new_child(), statements)

    def run_if(self, scope, condition, then, otherwise):
        if branch := then if self.run(condition, scope) else otherwise:
            self.run(branch, scope)

    def run_for(self, scope, names, node, body):
        items = self.run(node, scope)
        for pair in enumerate(range(items) if isinstance(items, int) else items):
            self.run(body, scope.new_child(dict(zip(names, pair))))

    def run_assign(self, scope, is_new, targets, nodes):
        values = [self.run(node, scope) for node in nodes]
        if len(targets) > len(values):
            values = (values[0], True) if nodes[0][0] == "index" else values[0]
        for (kind, *parts), value in zip(targets, values, strict=True):
            if kind == "field":
                self.run(parts[0], scope)[json_name(parts[1])] = value
            elif kind == "index":
                self.run(parts[0], scope)[self.run(parts[1], scope)] = value
            elif parts[0] != "_":
                next(names for names in scope.maps if is_new or parts[0] in names)[parts[0]] = value
