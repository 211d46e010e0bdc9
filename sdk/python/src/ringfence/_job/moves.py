"""The services that have a new address. This module does no I/O.

The cluster keeps the address to which a write was sent. The worker translates what it gets from the cluster,
so the rest of the SDK knows only the new address.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import httpx

from ..errors import InvalidRequest, StepError
from .lookup import origin_of
from .records import Entry, JobRecord, Update

_ADDRESS = re.compile(r"([A-Z]+ )?(https?://[^/]+)(.*)", re.DOTALL)
_ORIGIN = re.compile(r"https?://[^/?#@\s]+/?", re.IGNORECASE)


def _parse_origin(text: object) -> str:
    try:
        if isinstance(text, str) and _ORIGIN.fullmatch(text):
            return origin_of(text)
    except httpx.InvalidURL:
        pass
    # The text can contain a password.
    raise InvalidRequest(
        "`moved` must map each old origin to its new one, without a path or a user, as in "
        '{"https://old.example": "https://new.example:8443"}'
    )


def _destination(origins: Mapping[str, str], old: str) -> str:
    """Follow the moves of a service that has moved several times."""
    origin = old
    for _ in origins:
        origin = origins[origin]
        if origin not in origins:
            return origin
    raise InvalidRequest(f"`moved` leads from {old} into a cycle; leave out the address that is in use")


def declaration_for(origin: str) -> str:
    """Return the advice for a service that does not respond."""
    return f'If the service has moved, pass `moved={{"{origin}": "NEW_ORIGIN"}}` to `take`'


class Moves:
    def __init__(self, declared: Mapping[str, str] | None = None) -> None:
        if not isinstance(declared, Mapping | None):
            _parse_origin(None)
        origins: dict[str, str] = {}
        for old, new in (map(_parse_origin, pair) for pair in (declared or {}).items()):
            if origins.setdefault(old, new) != new:
                raise InvalidRequest(f"`moved` has two new addresses for {old}; keep one")

        self.origins = {old: _destination(origins, old) for old in origins}
        self._former_arguments: dict[str, list[str]] = {}
        self._written_steps: set[str | None] = set()

    def __bool__(self) -> bool:
        return bool(self.origins)

    def refusal_of(self, url: str) -> StepError | None:
        """Return the error for a request to an old address, which may have another owner by now."""
        if not (new := self.origins.get(old := origin_of(url))):
            return None
        return StepError(
            f"a request to {old} was not sent, because that service has moved; send it to {new}, also if its "
            "URL is from the result of an earlier step"
        )

    def _address(self, text: str) -> str:
        """Translate an origin, a URL, or a method with a URL. Any other text stays as it is."""
        if not (match := _ADDRESS.fullmatch(text)):
            return text
        return f"{match[1] or ''}{self.origins.get(match[2], match[2])}{match[3]}"

    def _entry(self, entry: Entry) -> Entry:
        if not entry.target or entry.operation or (target := self._address(entry.target)) == entry.target:
            return entry
        if not entry.is_unwritten:
            self._written_steps.add(entry.name)
        return replace(entry, target=target, old_target=entry.target)

    def job(self, job: JobRecord) -> JobRecord:
        return replace(job, history=[self._entry(each) for each in job.history])

    def update(self, update: Update) -> Update:
        entry, stored = update.entry and self._entry(update.entry), update.read_positions
        return replace(update, entry=entry, read_positions=stored and self._read_positions(stored))

    def _read_positions(self, stored: str) -> str:
        try:
            return json.dumps(self._translate(json.loads(stored)))
        except ValueError:
            return stored

    def _translate(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._translate(each) for each in value]
        if not isinstance(value, dict):
            return self._address(value) if isinstance(value, str) else value

        members: dict[str, Any] = {}
        for key, member in value.items():
            # A step that has read at both addresses keeps the positions of both.
            name = self._address(key)
            members[name] = f"{members[name]},{member}" if name in members else self._translate(member)
        return members

    def former_texts(self, arguments: str) -> list[str]:
        """Return the forms that the JSON of a step's arguments can have had before a move."""
        texts = [arguments]
        for old, new in self.origins.items():
            pattern = re.compile(re.escape(new) + r"(?![\w.:@-])")
            texts += [pattern.sub(old, each) for each in texts if pattern.search(each)]
        return texts[1:]

    def note_arguments(self, digest: str, former_digests: list[str]) -> None:
        if former_digests:
            self._former_arguments[digest] = former_digests

    def digests_for(self, step: str, digest: str) -> list[str]:
        """Return the digests with which to begin a step, the likeliest first."""
        former = self._former_arguments.get(digest, [])
        return [*former, digest] if step in self._written_steps else [digest, *former]
