"""The headers that a handler reads, although its route does not declare them.

The fingerprint is fixed before the handler runs, and cannot have every header: a proxy may add one that
differs in each request. So a stored response has a digest of the headers that were read, which a retry must
match. An approver must see them, so the process also adds them to the route's later commands.
"""

import hashlib
import itertools
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager

from .._common.messages import Request
from .headers import may_vary

_NAME = re.compile("[a-z0-9-]+")
_MAX_SUBSETS = 256


class UndeclaredHeaders:
    """`known` has the names that the route's handler has read in this process, and gains this request's."""

    def __init__(self, request: Request, declared: Collection[str], known: set[str]) -> None:
        self._request, self._declared, self._known = request, declared, known
        self.sent = {name: value for name, value in request.headers.items() if self._is_undeclared(name)}
        self._read: set[str] = set()
        """This includes absent headers, because a retry that adds one is another command."""

    def _is_undeclared(self, name: str) -> bool:
        return name not in self._declared and not may_vary(name) and bool(_NAME.fullmatch(name))

    def known(self) -> list[str]:
        return [name for name in self.sent if name in self._known]

    def subsets(self) -> Iterator[Collection[str]]:
        """Yield the headers that another process may have added to the command, the likeliest first."""
        if self.sent:
            yield self.known() or self.sent
            yield self.sent
        by_size = (itertools.combinations(self.sent, size) for size in range(1, len(self.sent)))
        yield from itertools.islice(itertools.chain.from_iterable(by_size), _MAX_SUBSETS)

    @contextmanager
    def watching(self, on_read: Callable[[str], None]) -> Iterator[None]:
        """Note the handler's reads. `on_read` gets the name of each header that the request has."""

        def note(name: str) -> None:
            if not self._is_undeclared(name):
                return
            self._read.add(name)
            if name in self.sent:
                self._known.add(name)
                on_read(name)

        if watch := self._request.declared.watch_headers:
            with watch(note):
                yield
        else:
            yield

    def summary(self) -> str | None:
        """Return the text to store with the response: a digest, followed by the names."""
        return self._summary_of(sorted(self._read)) if self._read else None

    def matches(self, summary: str) -> bool:
        names = summary.split()[1:]
        return not names or self._summary_of(names) == summary

    def _summary_of(self, names: Iterable[str]) -> str:
        values = {name: self._request.headers.get(name) for name in names}
        return " ".join([hashlib.sha256(json.dumps(values).encode()).hexdigest(), *values])
