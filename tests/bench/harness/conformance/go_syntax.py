"""Parses the small part of Go that the conformance tests use. A node is a tuple that begins with its kind."""
import json
import re

TOKEN = re.compile(r'//[^\n]*|"(?:\\.|[^"\\\n])*"|`[^`]*`|\d+\.\d+|\w+|\.\.\.|[:=!<>]=|&&|\|\||\S|\n')
PRECEDENCE = {"||": 1, "&&": 2, "==": 3, "!=": 3, "<": 3, ">": 3, "+": 4, "-": 4, "*": 5}


def tokenize(text):
    """Returns the tokens, with the semicolons that Go inserts at the ends of lines."""
    tokens = []
    for token in TOKEN.findall(text + "\n"):
        if token == "\n":
            if tokens and re.search(r'[\w"`)\]}]$', tokens[-1]):
                tokens.append(";")
        elif not token.startswith("//"):
            tokens.append(token)
    return tokens


class Parser:
    """Parses from the start of a text, and ignores what follows. Other Go raises `SyntaxError`."""

    def __init__(self, text):
        self.tokens, self.position = tokenize(text), 0

    def peek(self):
        return self.tokens[self.position]

    def take(self, expected=None):
        if expected not in (None, self.peek()):
            raise SyntaxError(f"expected `{expected}` at: {' '.join(self.tokens[self.position:][:12])}")
        self.position += 1
        return self.tokens[self.position - 1]

    def accept(self, token):
        return self.peek() == token and self.take()

    def sequence(self, item, separator, end):
        items = []
        while not self.accept(end):
            items.append(item())
            if self.peek() != end:
                self.take(separator)
        return items

    def type(self):
        """Returns `("slice", element)`, `("map", element)` or `("named", name without package)`."""
        self.accept("*")
        if self.accept("["):
            self.take("]")
            return "slice", self.type()
        if self.accept("map"):
            self.take("["), self.type(), self.take("]")
            return "map", self.type()
        name = self.take()
        if name == "struct":
            self.take("{")
            self.sequence(lambda: (self.take(), self.type()), ";", "}")
        return "named", self.take() if self.accept(".") else name

    def literal(self, of_type):
        def value():
            return self.literal(of_type[1]) if self.peek() == "{" else self.expression()

        def element():
            first = value()
            return (first, value()) if self.accept(":") else (None, first)

        self.take("{")
        return "literal", of_type, self.sequence(element, ",", "}")

    def function(self):
        """Parses what follows `func`, or the name of a function."""
        self.take("(")
        names = self.sequence(lambda: (self.take(), self.peek() == "," or self.type())[0], ",", ")")
        while self.peek() != "{":
            self.take()
        return "function", names, self.block()

    def operand(self):
        if self.peek() in ("[", "map"):
            of_type = self.type()
            return self.literal(of_type) if self.peek() == "{" else ("type",)
        token = self.take()
        if token == "func":
            return self.function()
        if token == "(":
            return (self.expression(), self.take(")"))[0]
        if token[0] == "`":
            return "constant", token[1:-1]
        if token[0] == '"' or token[0].isdigit():
            return "constant", json.loads(token)
        if not token.isidentifier():
            raise SyntaxError(f"unexpected `{token}`")
        return "name", token

    def argument(self):
        return self.expression(), bool(self.accept("..."))

    def unary(self, is_before_block):
        # Values are shared, so a pointer is the value itself.
        if self.accept("&") or self.accept("*"):
            return self.unary(is_before_block)
        if self.accept("!"):
            return "not", self.unary(is_before_block)
        node = self.operand()
        while True:
            if self.accept("."):
                node = "field", node, self.take()
            elif self.accept("("):
                node = "call", node, self.sequence(self.argument, ",", ")")
            elif self.accept("["):
                node = ("index", node, self.expression(), self.take("]"))[:3]
            elif self.peek() == "{" and not is_before_block and node[0] in ("name", "field"):
                node = self.literal(("named", node[-1]))
            else:
                return node

    def expression(self, is_before_block=False, above=0):
        node = self.unary(is_before_block)
        while PRECEDENCE.get(self.peek(), 0) > above:
            operator = self.take()
            node = "binary", operator, node, self.expression(is_before_block, PRECEDENCE[operator])
        return node

    def expressions(self, is_before_block=False):
        nodes = [self.expression(is_before_block)]
        while self.accept(","):
            nodes.append(self.expression(is_before_block))
        return nodes

    def block(self):
        self.take("{")
        return "block", self.sequence(self.statement, ";", "}")

    def variable(self):
        name = "name", self.take()
        if self.peek() != "=":
            self.type()
        return "assign", True, [name], [self.expression() if self.accept("=") else ("constant", None)]

    def simple_statement(self, is_before_block=False):
        left = self.expressions(is_before_block)
        if self.peek() not in (":=", "="):
            return left[0]
        return "assign", self.take() == ":=", left, self.expressions(is_before_block)

    def statement(self):
        if self.accept("var"):
            return ("group", self.sequence(self.variable, ";", ")")) if self.accept("(") else self.variable()
        if self.accept("return"):
            return "return", [] if self.peek() in (";", "}") else self.expressions()
        if self.accept("defer"):
            return "defer", self.expression()
        if self.accept("for"):
            names = [] if self.peek() == "range" else (self.expressions(), self.take(":="))[0]
            self.take("range")
            return "for", [name for _, name in names], self.expression(True), self.block()
        if self.accept("if"):
            steps = [self.simple_statement(True)]
            if self.accept(";"):
                steps.append(self.expression(True))
            then, otherwise = self.block(), None
            if self.accept("else"):
                otherwise = self.block() if self.peek() == "{" else self.statement()
            return "block", [*steps[:-1], ("if", steps[-1], then, otherwise)]
        return self.simple_statement()
