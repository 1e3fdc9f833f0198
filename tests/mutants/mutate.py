"""Writes all mutants of a Rust file into one source text; `crate::mutant(N)` selects one at run time.

This is the technique of mutant schemata (Untch et al. 1993).
"""

from dataclasses import dataclass

import tree_sitter_rust
from tree_sitter import Language, Parser

OPERATORS = {
    "==": ["!="],
    "!=": ["=="],
    "<": ["<=", ">="],
    "<=": ["<", ">"],
    ">": [">=", "<="],
    ">=": [">", "<"],
    "&&": ["||"],
    "||": ["&&"],
    "+": ["-"],
    "-": ["+"],
    "*": ["+"],
    "/": ["*"],
    "%": ["/"],
    "&": ["|"],
    "|": ["&"],
    "^": ["&"],
    "<<": [">>"],
    ">>": ["<<"],
    "+=": ["-="],
    "-=": ["+="],
    "*=": ["+="],
    "|=": ["&="],
    "&=": ["|="],
    "^=": ["|="],
}
# The values that replace a function's body, by return type. Other types use their default.
RESULTS = {"": ["()"], "bool": ["true", "false"]}


@dataclass
class Mutant:
    number: int
    name: str
    line: int
    # Byte ranges, in the generated file, of the mutant's own text, of its whole switch and of its function.
    own: range = range(0)
    switch: range = range(0)
    function: range = range(0)


class Source:
    def __init__(self, name, text, numbers):
        """`numbers` yields the numbers for the mutants."""
        self.name, self.text, self.mutants, self.at = name, text, [], {}
        self.root = Parser(Language(tree_sitter_rust.language())).parse(text).root_node
        self.find(self.root, None, numbers)

    def find(self, node, function, numbers):
        if is_excluded(node):
            return
        if node.type == "function_item":
            function = field(node, "name")
        for description, text in changes(node) if function else ():
            name = f"{self.name} {function}: {description}"
            duplicates = sum(mutant.name.split(" #")[0] == name for mutant in self.mutants)
            self.mutants.append(
                Mutant(next(numbers), name + (f" #{duplicates + 1}" if duplicates else ""), node.start_point[0] + 1)
            )
            self.at.setdefault(node.id, []).append((self.mutants[-1], text))
        for child in node.children:
            self.find(child, function, numbers)

    def written(self, without):
        out = bytearray()
        self.write(self.root, out, without)
        return bytes(out)

    def write(self, node, out, without):
        here = [(mutant, text) for mutant, text in self.at.get(node.id, ()) if mutant.number not in without]
        start, is_body = len(out), node.type == "block"
        if here:
            out += b"{" if is_body else b"("
        for mutant, text in here:
            own = len(out)
            out += f"if crate::mutant({mutant.number}) {{ {text} }} else ".encode()
            mutant.own = range(own, len(out))
        if here:
            out += b"{"
        at = node.start_byte
        for child in node.children:
            out += self.text[at : child.start_byte]
            self.write(child, out, without)
            at = child.end_byte
        out += self.text[at : node.end_byte]
        if here:
            out += b"}}" if is_body else b"})"
        for mutant, _ in here:
            mutant.switch = range(start, len(out))
        if node.type == "function_item":
            for mutant in self.mutants:
                if node.start_point[0] < mutant.line <= node.end_point[0] + 1:
                    mutant.function = range(start, len(out))


def field(node, name):
    child = node.child_by_field_name(name)
    return child.text.decode() if child else ""


def short(text):
    text = " ".join(text.split())
    return text if len(text) <= 24 else text[:23] + "~"


def is_excluded(node):
    """Returns true for tests, constants, Debug implementations and capacity hints."""
    match node.type:
        case "mod_item":
            return field(node, "name").endswith("tests")
        case "impl_item":
            return field(node, "trait").endswith("Debug")
        case "function_item":
            return b"const fn" in node.text.split(b"(")[0]
        case "call_expression":
            return field(node, "function").endswith(("with_capacity", "reserve"))
    return node.type in ("const_item", "static_item", "array_type")


def changes(node):
    """Yields each mutation of a node as a description and the replacement text."""
    if node.type in ("binary_expression", "compound_assignment_expr"):
        left, operator, right = (field(node, name) for name in ("left", "operator", "right"))
        for other in OPERATORS.get(operator, ()):
            place = left if node.type != "binary_expression" else f"({left})"
            yield f"{short(left)} [{operator} to {other}] {short(right)}", f"{place} {other} ({right})"
    elif node.type == "unary_expression" and node.text.startswith(b"!"):
        yield f"[no !] {short(node.text[1:].decode())}", node.text[1:].decode()
    elif node.type == "block" and node.parent.type == "function_item":
        returns = field(node.parent, "return_type")
        default = "Ok(Default::default())" if "Result" in returns.split("<")[0] else "Default::default()"
        for result in RESULTS.get(returns, [default]):
            # Skip a body that already is this value.
            if result != (node.text[1:-1].decode().strip() or "()"):
                yield f"[returns {result.replace('Default::default()', 'default')}]", result
