"""Derives the resource and the action of a route from its path."""

import re
from collections.abc import Mapping, Sequence

from ...errors import ConfigurationError
from .._protection.naming import Naming, parse_template

_PARAMETER = re.compile(r"{\*?(\w+)(?::\w+)?}")
_ACTIONS = {"PUT": "edit", "PATCH": "edit", "DELETE": "delete"}


def shape_of(path: str) -> str:
    """Return a path without the names of its parameters, in which the routes of one URL may differ."""
    return _PARAMETER.sub("{}", path)


def parameters_of(path: str) -> list[str]:
    return _PARAMETER.findall(path)


def rename(template: str, source: str, target: str) -> str:
    """Convert a template over the parameters of one path for a path that starts in the same way."""
    names = dict(zip(parameters_of(source), parameters_of(target), strict=False))
    return _PARAMETER.sub(lambda found: f"{{{names[found[1]]}}}", template)


class Paths:
    """`rows` has the resource of each path that names a row, and `namings` has those of the tables."""

    def __init__(self, prefix: str, namings: Sequence[Naming], rows: Mapping[str, str | None]) -> None:
        self._prefix = prefix
        self._rows = {path: resource for path, resource in rows.items() if resource is not None}
        for path, resource in self._rows.items():
            _require_row(path, resource, namings)

    def declaration(self, method: str, path: str) -> dict[str, str]:
        """Return the `resource` and the `action` of a write."""
        segments, action = _segments(path), _ACTIONS.get(method, method.lower())
        above = [row for row in self._rows if _starts_with(segments, _segments(row))]
        if not above:
            # `@` keeps these apart from the tables' names.
            return {"resource": "/".join([self._prefix, f"@{method.lower()}", *segments]), "action": action}

        row = max(above, key=lambda each: len(_segments(each)))
        if rest := segments[len(_segments(row)) :]:
            # An approval does not name the route, so the routes of one row need different actions.
            words = (
                re.sub(r"[^A-Za-z0-9_:-]", "_", shape_of(segment).replace("{}", "_")) for segment in rest
            )
            action = ".".join([*words, method.lower()])
        return {"resource": rename(self._rows[row], row, path), "action": action}


def _segments(path: str) -> list[str]:
    return [each for each in path.split("/") if each]


def _starts_with(segments: list[str], start: list[str]) -> bool:
    return [*map(shape_of, segments[: len(start)])] == [*map(shape_of, start)]


def _require_row(path: str, resource: str, namings: Sequence[Naming]) -> None:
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
