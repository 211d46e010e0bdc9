"""Finds the reads that a task's own writes have outdated. This module does no I/O.

A task's own changes do not conflict. So after `POST /orders` has lowered the stock of a product, a PUT of an
earlier read of that product would restore it. A guard lists such resources in `Ringfence-Changed`, and the
PUT sends them back, so that its own resource conflicts if it is one of them.

Without a whole list, only the URLs are left: `POST /orders/1/ship` can have changed `/orders/1`. A PUT there
counts as another writer.
"""

import json
import re
from collections.abc import Collection, Sequence
from typing import TypeVar

T = TypeVar("T")
# A read that is evicted must be made again.
MAX_SHOWN = 10_000
CUT = "*"
"""Ends a list of changed resources that lacks some."""
_LISTED = re.compile(r"[\w.:@+~/-]+|\*", re.ASCII)

Event = list[str]
"""A request in the form that steps store: `["read", *names]` or `["write", url, subject, *changed]`."""


def put(entries: dict[str, T], name: str, value: T, limit: int = MAX_SHOWN) -> None:
    entries.pop(name, None)
    entries[name] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]


def urls_above(url: str) -> list[str]:
    """Return the URLs above this one, nearest first."""
    return [url[:end] for end in range(len(url) - 1, url.find("//") + 1, -1) if url[end] == "/"]


def parse_changed(text: str) -> list[str] | None:
    try:
        names = json.loads(text)
    except ValueError:
        return None
    is_valid = isinstance(names, list) and all(isinstance(it, str) and _LISTED.fullmatch(it) for it in names)
    return names if is_valid else None


class Actions:
    def __init__(self) -> None:
        self._outdated: dict[str, str] = {}
        """The URLs above writes without a list. Each has the write's URL while a list can still clear it."""
        self._writers: dict[str, str] = {}
        """The IDs of the PUTs there that have succeeded. Each lasts for that URL and those below it."""
        self._changed: dict[str, dict[str, int]] = {}
        """The moments at which a resource has changed, by the URL of its own route, or "" for any other."""
        self._read_at: dict[str, int] = {}
        """The moment of the last read of each URL and resource."""
        self._time = 0

    def note_write(self, url: str) -> None:
        """Call this before the write is sent, because its response can be lost."""
        for each in urls_above(url):
            put(self._outdated, each, url if self._outdated.get(each, url) == url else "")

    def note_changes(self, url: str, subject: str, changed: list[str] | None, is_save: bool) -> list[Event]:
        """Take note of a success, and return its events. `is_save` means a PUT that has just been checked."""
        if changed is None:
            self._note_list(url, subject, [CUT])
            return []

        # The body of a PUT is the task's new version of that URL.
        events = [["write", url, subject, *changed], *([["read", url]] if is_save else [])]
        self.replay(events)
        return events

    def _note_list(self, url: str, subject: str, changed: Sequence[str]) -> None:
        for each in urls_above(url):
            if self._outdated.get(each) != url:
                continue
            if CUT in changed:
                self._outdated[each] = ""
            else:
                del self._outdated[each]

        self._time += 1
        for name in (each for each in changed if each != CUT):
            moments = self._changed.get(name, {})
            put(moments, url if name == subject else "", self._time)
            put(self._changed, name, moments)

    def note_read(self, url: str) -> bool:
        """Return whether a write below the URL had outdated the task's read."""
        return self._outdated.pop(url, None) is not None

    def note_shown(self, url: str, resources: Collection[str]) -> list[Event]:
        """Take note of a read, and return its events. A direct read refreshes its resources for every URL."""
        names = [each for each in resources if each in self._changed] if resources else [url]
        events = [["read", *names]] if names and self._changed else []
        self.replay(events)
        return events

    def replay(self, events: Sequence[Event]) -> None:
        for event in events:
            match event:
                case ["write", url, subject, *changed]:
                    self._note_list(url, subject, changed)
                case ["read", *names]:
                    for name in names:
                        put(self._read_at, name, self._time)

    def note_save(self, url: str, writer: str) -> None:
        self._outdated.pop(url, None)
        if writer:
            put(self._writers, url, writer)

    def is_outdated(self, url: str) -> bool:
        return url in self._outdated

    def outdated_resources(self, url: str, own: str | None) -> list[str]:
        """Return what a PUT must not save without a new read, oldest first. `own` is the URL's resource."""

        def outdates(source: str) -> bool:
            # Saves at one URL follow each other, and a URL without a direct read may set only a part.
            return not source or source.startswith(f"{url}/") or (bool(own) and source != url)

        outdated, url_read_at = [], self._read_at.get(url, 0)
        for name in [own] if own else self._changed:
            read_at = max(url_read_at, self._read_at.get(name, 0))
            if any(at > read_at and outdates(source) for source, at in self._changed.get(name, {}).items()):
                outdated.append(name)
        return outdated

    def writer_at(self, url: str) -> str:
        return next(filter(None, map(self._writers.get, [url, *urls_above(url)])), "")
