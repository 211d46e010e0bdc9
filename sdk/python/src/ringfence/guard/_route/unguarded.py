"""The owner's list of the write routes that agents may use without the guard."""

import re
from collections.abc import Sequence

from ...errors import ConfigurationError

_ENTRY = re.compile(r"[A-Z-]+ (?=/)(/([^\s/{}<>?*]*|{\w+}))*(/{\*\w+})?")


class UnguardedRoutes:
    def __init__(self, entries: Sequence[str]) -> None:
        if isinstance(entries, str):
            raise ConfigurationError('`unguarded` is a string; pass a list such as ["POST /login"]')
        self.entries = list(entries)
        self._patterns = [_compile(entry) for entry in entries]

    def has(self, method: str, path: str) -> bool:
        return any(pattern.fullmatch(f"{method} {path}") for pattern in self._patterns)


def _compile(entry: object) -> re.Pattern[str]:
    if not isinstance(entry, str) or not _ENTRY.fullmatch(entry):
        raise ConfigurationError(
            f"invalid entry {entry!r} in `unguarded`; use an uppercase method and a path, "
            'as in "POST /login", "PUT /drafts/{id}" or "POST /auth/{*rest}"'
        )
    return re.compile("/".join(map(_expression_for, entry.split("/"))))


def _expression_for(segment: str) -> str:
    if segment.startswith("{*"):
        return ".*"
    return "[^/]+" if segment.startswith("{") else re.escape(segment)
