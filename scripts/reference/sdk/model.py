"""The public API of an SDK, in terms that fit both languages."""

from collections.abc import Iterator
from dataclasses import dataclass, field

LINE_LENGTH = 110


@dataclass
class Item:
    """An export of a module, or a member of a type. `doc` is Markdown.

    Items with the same `origin` are one declaration, which is exported or inherited in several places.
    """

    name: str
    origin: str
    doc: str = ""
    code: str = ""
    """The declaration. A member without one is a field, which has a `type` and a `default` instead."""
    type: str = ""
    default: str = ""
    members: list["Item"] = field(default_factory=list)
    references: list[str] = field(default_factory=list)
    """The origins of the types that the declaration names."""
    inherited: bool = False
    asynchronous: bool = False
    """Whether this is the asyncio form of a method that also has a blocking form."""
    is_error: bool = False
    in_openapi: bool = False
    """Whether this is a field that `/openapi.json` describes, so that it needs no summary."""

    @property
    def summary(self) -> str:
        return summary(self.doc)


@dataclass
class Module:
    name: str
    doc: str
    items: list[Item]


@dataclass
class Sdk:
    """`language` labels code blocks. `private_types` appear in signatures, but no public module has them."""

    language: str
    modules: list[Module]
    private_types: list[Item]


def summary(doc: str) -> str:
    """Return the first paragraph on one line, or nothing if the text starts with a table, code or a label."""
    return "" if doc.startswith(("|", "```", "**")) else " ".join(doc.partition("\n\n")[0].split())


def signature(head: str, parameters: list[str], tail: str) -> str:
    """Format a signature on one line if it fits, and otherwise with one parameter on each line."""
    line = f"{head}({', '.join(parameters)}){tail}"
    if len(line) <= LINE_LENGTH or not parameters:
        return line
    return "\n".join([f"{head}(", *(f"    {parameter}," for parameter in parameters), f"){tail}"])


def undocumented(sdk: Sdk) -> Iterator[str]:
    """Yield the name of each public declaration that has no summary."""
    names: dict[str, str] = {}
    for module in sdk.modules:
        if not summary(module.doc):
            yield module.name
        for item in module.items:
            for prefix, each in [("", item), *((f"{item.name}.", member) for member in item.members)]:
                if not each.summary and not each.in_openapi:
                    names.setdefault(each.origin, f"{module.name}: {prefix}{each.name}")
    yield from names.values()
