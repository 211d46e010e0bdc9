"""Reads declarations from rustfmt-formatted source. Unrecognized syntax raises `ValueError`."""

import ast
import operator
import re
from collections.abc import Iterator, Mapping

from harness import REPOSITORY

OPERATORS = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.LShift: operator.lshift,
}


def read(pattern: str) -> str:
    """Concatenate the files that match a glob, without their inline tests."""
    files = sorted(REPOSITORY.glob(pattern))
    if not files:
        raise ValueError(f"no file matches {pattern}")
    source = "".join(file.read_text(encoding="utf-8") for file in files)
    return re.sub(r"(?ms)^mod tests \{$.*?^\}", "", source)


def capture(pattern: str, text: str) -> str:
    """Return the one group of a pattern that must match exactly once."""
    found: list[str] = re.findall(pattern, text, re.MULTILINE)
    if len(found) != 1:
        raise ValueError(f"expected one match of {pattern!r}, found {len(found)} in {text[:120]!r}")
    return found[0]


def summary(source: str, declaration: str) -> str:
    """Return the first paragraph of the doc comment on the line that starts with a pattern."""
    comment = capture(rf"((?:^ *///.*\n)+)(?: *#\[.*\n)* *(?:pub\S* )?{declaration}\b", source)
    paragraph = re.sub(r"(?m)^ */// ?", "", comment).split("\n\n")[0]
    return re.sub(r"\[(`[^`]+`)\](?!\()", r"\1", " ".join(paragraph.split()))


def body(source: str, name: str) -> str:
    """Return the lines between the braces of a struct or an enum."""
    return capture(rf"^(?:pub\S* )?(?:struct|enum) {name} \{{\n((?s:.*?))^\}}", source)


def members(source: str, name: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, type and summary of each field or variant that serde reads."""
    lines = re.sub(r"(?: *///.*\n)* *#\[serde\(skip\)\]\n.*\n", "", body(source, name))
    for line in map(str.strip, lines.splitlines()):
        if not line or line.startswith(("//", "#[default]", "#[serde(default", "#[serde(deserialize_with")):
            continue
        member = re.fullmatch(r"(?:pub\S* )?(\w+)(?:: (.+)|\((\w+)\))?,", line)
        if not member:
            raise ValueError(f"cannot parse {line!r} in {name}")
        yield member[1], member[2] or member[3] or "", summary(lines, member[1])


def constants(source: str) -> dict[str, str]:
    """Return the expression of each module-level constant."""
    names = re.findall(r"(?m)^(?:pub\S* )?const (\w+):", source)
    return {name: capture(rf"^(?:pub\S* )?const {name}:[^=]+=\s+([^;]+);", source) for name in names}


def default_field(source: str, struct: str, field: str) -> str:
    """Return a field's expression in a handwritten `Default` implementation."""
    body = capture(rf"^impl Default for {struct} \{{((?s:.*?))^\}}", source)
    return capture(rf"\b{field}: ([^,}}]+)", body).strip()


def integer(expression: str, scope: Mapping[str, str]) -> int:
    """Evaluate integer arithmetic over the constants in `scope`. Durations are in milliseconds."""

    def evaluate(node: ast.expr) -> int:
        match node:
            case ast.Constant(int(value)):
                return value
            case ast.Name(name) | ast.Attribute(attr=name) if name in scope:
                return integer(scope[name], scope)
            case ast.BinOp(left, op, right) if type(op) in OPERATORS:
                return int(OPERATORS[type(op)](evaluate(left), evaluate(right)))
            case ast.Call(ast.Attribute(attr="from_secs"), [seconds]):
                return 1000 * evaluate(seconds)
        raise ValueError(f"cannot evaluate {expression!r}")

    try:
        return evaluate(ast.parse(expression.replace("::", "."), mode="eval").body)
    except SyntaxError as error:
        raise ValueError(f"cannot parse {expression!r}") from error
