"""Derives the resource and the action of a route from its path."""

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from ...errors import ConfigurationError
from .._protection.naming import Naming, parse_template

_PARAMETER = re.compile(r"{\*?(\w+)(?::(\w+))?}")
_ACTIONS = {"PUT": "edit", "PATCH": "edit", "DELETE": "delete"}


def shape_of(path: str) -> str:
    """Return a path without the names of its parameters, in which the routes of one URL may differ."""
    return _PARAMETER.sub("{}", path)


def typed_shape_of(path: str) -> str:
    return _PARAMETER.sub(lambda found: f"{{{found[2] or 'str'}}}", path)


def plain(path: str) -> str:
    """Return a path without its convertors."""
    return _PARAMETER.sub(r"{\1}", path)


def parameters_of(path: str) -> list[str]:
    return [name for name, _ in _PARAMETER.findall(path)]


def rename(template: str, source: str, target: str) -> str:
    """Convert a template over the parameters of one path for a path that starts in the same way."""
    names = dict(zip(parameters_of(source), parameters_of(target), strict=False))
    return _PARAMETER.sub(lambda found: f"{{{names[found[1]]}}}", template)


def select(selector: str, known: Collection[str]) -> list[str]:
    """Return the routes that a selector names. Its parameters decide only between routes of one shape."""
    alike = [each for each in known if shape_of(each) == shape_of(selector)]
    if len({*map(typed_shape_of, alike)}) < 2:
        return alike
    return [it for it in alike if it == selector] or [it for it in alike if plain(it) == selector] or alike


class Paths:
    """`rows` has the resource of each path that names a row, and `served` has each method and path."""

    def __init__(
        self, prefix: str, rows: Mapping[str, str | None], served: Sequence[tuple[str, str]]
    ) -> None:
        self._prefix = prefix
        self._rows = {path: resource for path, resource in rows.items() if resource is not None}
        self._rivals = {row: _rivals(row, served) for row in self._rows}

    def declaration(self, method: str, path: str, all_paths: Sequence[str]) -> dict[str, str]:
        """Return the `resource` and the `action` of a write, whose handler also serves `all_paths`."""
        actions = (self._action(method, each, row) for each in (path, *all_paths) if (row := self._row(each)))
        action = next(actions, _ACTIONS.get(method, method.lower()))
        if row := self._row(path):
            return {"resource": rename(self._rows[row], row, path), "action": action}
        return {"resource": self.own_resource(method, path), "action": action}

    def own_resource(self, method: str, path: str) -> str:
        # `@` keeps these apart from the tables' names.
        return "/".join([self._prefix, f"@{method.lower()}", *_segments(plain(path))])

    def _row(self, path: str) -> str | None:
        above = (
            row
            for row in self._rows
            if _starts_with(path, row) and _start(path, row) not in self._rivals[row]
        )
        return max(above, key=lambda each: len(_segments(each)), default=None)

    def _action(self, method: str, path: str, row: str) -> str:
        if not (rest := _segments(path)[len(_segments(row)) :]):
            return _ACTIONS.get(method, method.lower())
        # An approval does not name the route, so the routes of one row need different actions.
        words = (re.sub(r"[^A-Za-z0-9_:-]", "_", shape_of(segment).replace("{}", "_")) for segment in rest)
        return ".".join([*words, method.lower()])


def _rivals(row: str, served: Sequence[tuple[str, str]]) -> set[str]:
    """Return the paths that only a convertor tells from a row's, as `/{slug}` from `/{id:int}`."""
    starts: dict[tuple[str, str], set[str]] = defaultdict(set)
    for method, path in served:
        if _starts_with(path, row):
            starts[method, shape_of(path)].add(_start(path, row))
    own = _start(row, row)
    return {start for alike in starts.values() if own in alike for start in alike} - {own}


def _start(path: str, row: str) -> str:
    return typed_shape_of("/".join(_segments(path)[: len(_segments(row))]))


def _segments(path: str) -> list[str]:
    return [each for each in path.split("/") if each]


def _starts_with(path: str, row: str) -> bool:
    start = _segments(shape_of(row))
    return _segments(shape_of(path))[: len(start)] == start


def require_row(path: str, resource: str, namings: Sequence[Naming]) -> Naming:
    named = parse_template(resource) if isinstance(resource, str) else None
    is_row = named and any(
        (it.collection, len(it.key)) == (named.collection, len(named.key)) for it in namings
    )
    if not (named and is_row and {*named.key} <= {*parameters_of(path)}):
        templates = sorted({each.template for each in namings if not each.is_part})
        raise ConfigurationError(
            f"`direct` gives {path} the resource {resource!r}, which is not a row that its URL names; "
            f"use one of {templates}, with the path's parameters {parameters_of(path)} in the braces"
        )
    return named
