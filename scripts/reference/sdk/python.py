"""Reads the Python SDK's public API with griffe, without importing it."""

import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

import griffe

from harness import REPOSITORY

from . import docstrings
from .model import Item, Module, Sdk, signature

INTRODUCTION = """\
# Python API

| You have | Use | Guide |
| --- | --- | --- |
| An unchanged command | `ringfence exec`, which needs no SDK | [Commands](../guides/exec.md) |
| A worker or an agent | A job: [`assign_job`](#clientassign_job), [`take`](#clienttake) and \
[`step`](#takenleasestep) | [Jobs](../guides/jobs.md) |
| One function | [`once`](#clientonce) | [Run-once functions](../guides/run-once.md) |
| A service | [`ringfence.guard`](#ringfenceguard), with `protect` | [Guard](../guides/guard-python.md) |

This page lists every public module of the `ringfence` package.
The [client guide](../guides/python.md) explains how to connect. The cluster's `/openapi.json` describes
the fields of its JSON objects; see the [HTTP API](http-api.md)."""

PROTOCOLS = {"__enter__": "with", "__aenter__": "async with", "__iter__": "for", "__aiter__": "async for"}
# A method with one of these decorators blocks, unless its class derives from AWAITING.
DUAL = {"ringfence._common.dual.dual", "ringfence._common.dual.dual_iterator"}
AWAITING = "ringfence._common.dual.Awaiting"
JSON_OBJECTS = "ringfence._common.types"

Annotation = str | griffe.Expr | None


@cache
def read(source: Path = REPOSITORY / "sdk/python/src") -> Sdk:
    package = griffe.load("ringfence", search_paths=[source], allow_inspection=False)
    assert isinstance(package, griffe.Module)
    return _Reader(package).sdk()


class _Reader:
    def __init__(self, package: griffe.Module) -> None:
        self._package = package
        self._exports = {module: list(_exports(module)) for module in _public_modules(package)}
        public = [each for exports in self._exports.values() for _, each in exports]
        self._public = {each.path for each in public}
        self._public_bases = {b.path for each in public if isinstance(each, griffe.Class) for b in each.mro()}

    def sdk(self) -> Sdk:
        modules = [
            Module(module.path, docstrings.markdown(module.docstring), [self._item(*e) for e in exports])
            for module, exports in self._exports.items()
        ]
        private: dict[str, Item] = {}
        pending = [item for module in modules for item in module.items]
        while pending:
            item = pending.pop()
            pending += item.members
            for path in sorted({*item.references} - self._public - private.keys()):
                private[path] = self._item(path.rpartition(".")[2], self._package.modules_collection[path])
                pending.append(private[path])
        return Sdk("python", modules, [private[path] for path in sorted(private)])

    def _item(self, name: str, subject: griffe.Object) -> Item:
        item = Item(name, subject.path, docstrings.markdown(subject.docstring))
        if isinstance(subject, griffe.Class):
            self._describe_class(item, subject)
        elif isinstance(subject, griffe.Function):
            item.code = _signatures(name, subject, "async" in subject.labels)
            item.references = self._references(_annotations(subject))
        else:
            assert isinstance(subject, griffe.Attribute), f"cannot describe {subject.path}"
            annotation = f": {subject.annotation}" if subject.annotation else ""
            item.code = _quoted(f"{name}{annotation} = {subject.value}")
            is_alias = name[0].isupper() and not name.isupper()
            item.references = self._references([subject.annotation, subject.value if is_alias else None])
        return item

    def _describe_class(self, item: Item, subject: griffe.Class) -> None:
        lineage = [subject, *subject.mro()]
        members: dict[str, griffe.Object | griffe.Alias] = {}
        for cls in lineage:
            members |= {name: each for name, each in cls.members.items() if name not in members}
        bases = list({str(base): base for base in self._visible_bases(subject)}.values())
        item.code = f"class {item.name}" + (f"({', '.join(map(str, bases))})" if bases else "")
        item.references = self._references(bases)
        item.is_error = any("Exception" in str(base) for cls in lineage for base in cls.bases)

        if constructor := self._constructor(lineage):
            item.code += "\n\n" + signature(item.name, _parameters(constructor), "")
            item.references += self._references(_annotations(constructor))
            item.doc = "\n\n".join(filter(None, [item.doc, docstrings.markdown(constructor.docstring)]))
        if item.doc and (statements := [f"`{word}`" for name, word in PROTOCOLS.items() if name in members]):
            item.doc += f"\n\nWorks in {' and '.join(statements)} statements."

        for name, member in members.items():
            documented_special = name.startswith("__") and name != "__init__" and member.docstring
            if isinstance(member, griffe.Function | griffe.Attribute) and (
                name[0] != "_" or documented_special
            ):
                item.members.append(self._member(member, lineage))

    def _member(self, member: griffe.Function | griffe.Attribute, lineage: list[griffe.Class]) -> Item:
        name, cls = member.name, lineage[0]
        versions = [each.members[name] for each in lineage if name in each.members]
        docs = [
            *(docstrings.markdown(version.docstring) for version in versions),
            *(docstrings.attributes(each.docstring).get(name, "") for each in lineage),
        ]
        item = Item(name, member.path, next(filter(None, docs), ""), inherited=member.parent is not cls)
        arguments = _type_arguments(lineage)
        if isinstance(member, griffe.Function):
            is_dual = any(decorator.callable_path in DUAL for decorator in member.decorators)
            item.asynchronous = is_dual and any(each.path == AWAITING for each in lineage)
            blocks = is_dual and not item.asynchronous
            item.code = _signatures(name, member, "async" in member.labels and not blocks)
            if blocks:
                item.code = item.code.replace("-> AsyncIterator[", "-> Iterator[")
            annotations = _annotations(member)
        else:
            annotations = [next(filter(None, map(_attribute_type, versions)), None)]
            item.type = _quoted(str(annotations[0] or ""))
            if member.value is not None and "class-attribute" in member.labels and not _set_in_init(member):
                item.default = f"`{_quoted(str(member.value))}`"
            item.in_openapi = cls.module.path == JSON_OBJECTS and "TypedDict" in map(str, lineage[-1].bases)
        for variable, argument in arguments.items():
            if re.search(rf"\b{variable}\b", item.code + item.type):
                item.code, item.type = (
                    re.sub(rf"\b{variable}\b", str(argument), t) for t in (item.code, item.type)
                )
                item.origin += f"[{argument}]"
                annotations.append(argument)
        item.references = self._references(annotations)
        return item

    def _visible_bases(self, cls: griffe.Class) -> Iterator[Annotation]:
        """Yield the base classes, with each private one replaced by its own bases."""
        for base in cls.bases:
            found = self._resolve(base)
            if isinstance(found, griffe.Class) and found.path not in self._public:
                yield from (each for each in self._visible_bases(found) if "Generic[" not in str(each))
            elif str(base) != "ABC":
                yield base

    def _constructor(self, lineage: list[griffe.Class]) -> griffe.Function | None:
        """Return the constructor, unless a public base shows it or only the SDK can supply its arguments."""
        for cls in lineage:
            if cls is not lineage[0] and cls.path in self._public:
                break
            if isinstance(found := cls.members.get("__init__"), griffe.Function):
                return None if any(map(self._is_internal, self._references(_annotations(found)))) else found
        return None

    def _is_internal(self, path: str) -> bool:
        """Return whether a type is a private class that a caller cannot instantiate or implement."""
        found = self._package.modules_collection[path]
        if path in self._public | self._public_bases or not isinstance(found, griffe.Class):
            return False
        return not any(re.match("TypedDict|Protocol", str(base)) for base in found.bases)

    def _references(self, annotations: Iterable[Annotation]) -> list[str]:
        parts = (part for a in annotations if isinstance(a, griffe.Expr) for part in a.iterate(flat=True))
        return [
            found.path
            for found in map(self._resolve, parts)
            if found and not re.match(r"(TypeVar|ParamSpec)\(", str(getattr(found, "value", "")))
            if isinstance(found, griffe.Class)
            or (isinstance(found, griffe.Attribute) and found.parent is found.module)
        ]

    def _resolve(self, name: Annotation) -> griffe.Object | None:
        """Return the declaration of a name, if it is in the package."""
        if not isinstance(name, griffe.Expr):
            return None
        try:
            found = self._package.modules_collection[name.canonical_path]
            return found.final_target if isinstance(found, griffe.Alias) else found
        except (KeyError, griffe.AliasResolutionError):
            return None


def _public_modules(module: griffe.Module) -> Iterator[griffe.Module]:
    yield module
    for name, child in sorted(module.members.items()):
        if isinstance(child, griffe.Module) and not name.startswith("_"):
            yield from _public_modules(child)


def _exports(module: griffe.Module) -> Iterator[tuple[str, griffe.Object]]:
    for name, member in module.members.items():
        if member.is_public and not name.startswith("_") and not isinstance(member, griffe.Module):
            yield name, member.final_target if isinstance(member, griffe.Alias) else member


def _type_arguments(lineage: list[griffe.Class]) -> dict[str, Annotation]:
    """Return the types that a class passes to its generic bases, by type variable."""
    variables = {
        cls.name: _subscripts(base)
        for cls in lineage
        for base in cls.bases
        if str(base).startswith("Generic[")
    }
    return {
        str(variable): argument
        for cls in lineage
        for base in cls.bases
        if isinstance(base, griffe.ExprSubscript)
        for variable, argument in zip(variables.get(str(base.left), []), _subscripts(base), strict=False)
        if str(variable) != str(argument)
    }


def _subscripts(base: Annotation) -> list[Annotation]:
    assert isinstance(base, griffe.ExprSubscript)
    return list(base.slice.elements) if isinstance(base.slice, griffe.ExprTuple) else [base.slice]


def _set_in_init(attribute: griffe.Attribute) -> bool:
    constructor = attribute.parent.members.get("__init__") if attribute.parent else None
    if not isinstance(constructor, griffe.Function):
        return False
    return (constructor.lineno or 0) <= (attribute.lineno or -1) <= (constructor.endlineno or 0)


def _attribute_type(attribute: griffe.Object | griffe.Alias) -> Annotation:
    """Return the annotation of an attribute, or of the constructor's parameter that it is set to."""
    if not isinstance(attribute, griffe.Attribute) or not isinstance(attribute.parent, griffe.Class):
        return None
    parameters, value = attribute.parent.parameters, str(attribute.value)
    return attribute.annotation or (parameters[value].annotation if value in parameters else None)


def _annotations(function: griffe.Function) -> list[Annotation]:
    forms = function.overloads or [function]
    return [each for form in forms for each in (*(p.annotation for p in form.parameters), form.returns)]


def _signatures(name: str, function: griffe.Function, is_async: bool) -> str:
    labels = "".join(f"@{label}\n" for label in ("classmethod", "staticmethod") if label in function.labels)
    labels += "".join(_quoted(f"@{each.value}\n") for each in function.decorators if _changes_use(each))
    head = f"{'async ' if is_async else ''}def {name}"
    forms = function.overloads or [function]
    return "\n".join(labels + signature(head, _parameters(f), _quoted(f" -> {f.returns}")) for f in forms)


def _changes_use(decorator: griffe.Decorator) -> bool:
    return decorator.callable_path.startswith(("contextlib.", "pytest."))


def _parameters(function: griffe.Function) -> list[str]:
    kinds = griffe.ParameterKind
    is_method = isinstance(function.parent, griffe.Class) and "staticmethod" not in function.labels
    texts: list[str] = []
    previous = None
    for each in list(function.parameters)[is_method:]:
        if previous is kinds.positional_only and each.kind is not previous:
            texts.append("/")
        if each.kind is kinds.keyword_only and previous not in (kinds.keyword_only, kinds.var_positional):
            texts.append("*")
        stars = "*" if each.kind is kinds.var_positional else "**" if each.kind is kinds.var_keyword else ""
        annotation = f": {each.annotation}" if each.annotation else ""
        default = "" if stars or each.default is None else f" = {each.default}"
        texts.append(_quoted(f"{stars}{each.name}{annotation}{default}"))
        previous = each.kind
    return [*texts, "/"] if previous is kinds.positional_only else texts


def _quoted(code: str) -> str:
    """Restore the double quotes of the source, which griffe replaces."""
    return code if '"' in code else code.replace("'", '"')
