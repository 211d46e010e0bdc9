"""Views of a request that record what a route's `command` or `validate` function has asked for by name.

An input that the function only came across while iterating is not recorded, because it may have dropped it.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import parse_qsl, unquote_plus

from .._common.messages import Request


class Listed(str):
    """A name that came from iteration."""


def values_of(mapping: Mapping[str, Any], name: str) -> list[Any]:
    value = mapping.getlist(name) if hasattr(mapping, "getlist") else mapping[name]
    return list(value) if isinstance(value, list | tuple) else [value]


def parts_of(value: Any) -> Iterator[Any]:
    """Yield a JSON value and all names and values in it."""
    yield value
    if isinstance(value, dict | list | tuple):
        for part in (*value, *value.values()) if isinstance(value, dict) else value:
            yield from parts_of(part)


def appears(name: str, values: list[Any], command: Any) -> bool:
    """Whether a command has the name and values of a parameter, separately or as a query string."""
    texts = {str(part) for part in parts_of(command) if not isinstance(part, dict | list | tuple)}
    texts |= {unquote_plus(word) for text in texts if "=" in text for word in re.split("[&=]", text)}
    return {name, *map(str, values)} <= texts


def is_paired(name: str, values: list[Any], command: Any) -> bool:
    """Whether a command has these values under this name, so that other values would give another command."""
    wanted, members, pairs = _texts(values), [], []
    for part in parts_of(command):
        if isinstance(part, dict) and name in part:
            # This member was copied from the query, whatever the body has under the same name.
            if any(isinstance(key, Listed) and key == name for key in part) and _texts(part[name]) == wanted:
                return True
            members.append(_texts(part[name]))
        elif isinstance(part, dict | list | tuple) and len(part) == 2:
            first, second = part.values() if isinstance(part, dict) else part
            pairs += _texts(second) if first == name else []
        elif isinstance(part, str) and "=" in part:
            pairs += [value for key, value in parse_qsl(part, keep_blank_values=True) if key == name]

    found = [*members, pairs] if pairs else members
    return bool(found) and all(each == wanted for each in found)


def _texts(value: Any) -> list[str]:
    return [str(item) for item in value] if isinstance(value, list | tuple) else [str(value)]


class WatchedMapping(Mapping[str, Any]):
    def __init__(self, mapping: Mapping[str, Any]) -> None:
        self._mapping = mapping
        self.read: set[str] = set()
        self.listed = False

    def __getitem__(self, name: str) -> Any:
        value = self._mapping[name]
        # A framework's mapping returns only one value of a repeated parameter.
        if not hasattr(self._mapping, "getlist") or len(values_of(self._mapping, name)) == 1:
            self._note(name)
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._mapping

    def __iter__(self) -> Iterator[str]:
        self.listed = True
        return map(Listed, self._mapping)

    def __len__(self) -> int:
        return len(self._mapping)

    def getlist(self, name: str, *args: Any, **options: Any) -> Any:
        self._note(name)
        if method := getattr(self._mapping, "getlist", None):
            return method(name, *args, **options)
        return values_of(self._mapping, name) if name in self else []

    def __getattr__(self, name: str) -> Any:
        """Pass on the framework's other methods, such as `multi_items`."""
        method = getattr(vars(self).get("_mapping"), name)
        self.listed = True
        return method

    def __str__(self) -> str:
        self.listed = True
        return str(self._mapping)

    def _note(self, name: str) -> None:
        if not isinstance(name, Listed):
            self.read.add(name)


class WatchedDict(dict[str, Any]):
    def __init__(self, members: Mapping[str, Any]) -> None:
        super().__init__(members)
        self.read: set[str] = set()

    def __getitem__(self, name: str) -> Any:
        self.read.add(name)
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        self.read.add(name)
        return super().get(name, default)

    def pop(self, name: str, *default: Any) -> Any:
        self.read.add(name)
        return super().pop(name, *default)

    def __delitem__(self, name: str) -> None:
        self.read.add(name)
        super().__delitem__(name)


class WatchedRequest(Request):
    def __init__(self, request: Request) -> None:
        self.watched_params, self.watched_headers = WatchedDict(request.params), WatchedDict(request.headers)
        self.watched_query = WatchedMapping(request.query)
        self.read: set[str] = set()
        vars(self).update(
            vars(request), params=self.watched_params, headers=self.watched_headers, query=self.watched_query
        )

    def __getattribute__(self, name: str) -> Any:
        if name in ("body", "form", "params", "path", "validated"):
            self.read.add(name)
        return super().__getattribute__(name)
