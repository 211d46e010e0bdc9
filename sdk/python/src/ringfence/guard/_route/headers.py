"""Watches the reads of a request's headers, and lists those that are never part of a command.

All guards share the lists in sdk/vectors/headers.json.
"""

import functools
from collections.abc import Callable, Iterator, KeysView
from contextlib import contextmanager
from typing import Any

from .reads import Listed

NAMES = """
    amzn-trace-id apikey b3 baggage cache-control cdn-loop cloud-trace-context connection cookie
    correlation-id csrftoken date dnt expect forwarded host idempotency-key keep-alive origin pragma
    priority proxy-authorization real-ip referer request-id request-start sentry-trace session-id
    sid te trace-id traceparent tracestate transfer-encoding true-client-ip user-agent via
""".split()  # noqa: SIM905
PREFIXES = """
    accept amz-cf- arr- azure- b3- cf- cloudfront- content- datadog- envoy- fly- forwarded- if-
    ringfence- sec- vercel- want-ringfence-
""".split()  # noqa: SIM905
PURPOSES = """
    access admin api app auth bearer client csrf id internal private secret service session user
    xsrf
""".split()  # noqa: SIM905
KINDS = """
    auth authentication authorization jwt key password secret session signature token
""".split()  # noqa: SIM905

Note = Callable[[str], None]
_NOTE = "_ringfence_note"


def may_vary(name: str) -> bool:
    """Whether a header describes the caller, the send or the message, so that a retry may change it."""
    name = name.removeprefix("x-")
    *purposes, kind = name.split("-")
    is_credential = kind in KINDS and all(word in PURPOSES for word in purposes)
    return is_credential or name in NAMES or name.startswith(tuple(PREFIXES)) or name.endswith("-api-key")


def _report(mapping: object, name: object) -> None:
    if isinstance(name, str) and not isinstance(name, Listed) and (note := vars(mapping).get(_NOTE)):
        note(name.lower().replace("_", "-"))


@functools.cache
def _watched_class(plain: Any) -> Any:
    """Return a subclass that reports the names that are looked up, unless they came from iteration."""

    class Watched(plain):  # type: ignore[misc]
        def __getitem__(self, name: Any) -> Any:
            _report(self, name)
            return super().__getitem__(name)

        def __contains__(self, name: Any) -> Any:
            _report(self, name)
            return super().__contains__(name)

        def get(self, key: Any, *args: Any, **options: Any) -> Any:
            _report(self, key)
            return super().get(key, *args, **options)

        def getlist(self, key: Any, *args: Any, **options: Any) -> Any:
            _report(self, key)
            return super().getlist(key, *args, **options)

        def __iter__(self) -> Iterator[Any]:
            return (Listed(item) if isinstance(item, str) else item for item in super().__iter__())

        def keys(self, *args: Any, **options: Any) -> Any:
            names = super().keys(*args, **options)
            return names if type(names) is KeysView else dict.fromkeys(map(Listed, names)).keys()

    return Watched


def watch(headers: Any, note: Note) -> None:
    """Watch a framework's headers. The object stays the same, because earlier code may have kept it."""
    if _NOTE not in vars(headers):
        plain: type = type(headers)
        headers.__class__ = _watched_class(plain)
    vars(headers)[_NOTE] = note


def stop_watching(headers: Any) -> None:
    if vars(headers).pop(_NOTE, None):
        headers.__class__ = type(headers).__base__


@contextmanager
def watching(native: Any, environ_name: str | None, note: Note) -> Iterator[None]:
    """Watch the headers of a framework's request, and its attribute with the WSGI environment."""
    headers, environ = native.headers, getattr(native, environ_name) if environ_name else {}
    copy = _watched_class(dict)(environ)
    vars(copy)[_NOTE] = lambda name: note(name.removeprefix("http-")) if name.startswith("http-") else None
    watch(headers, note)
    if environ_name:
        setattr(native, environ_name, copy)
    try:
        yield
    finally:
        stop_watching(headers)
        del vars(copy)[_NOTE]
        if environ_name:
            environ.update(copy.items())
            setattr(native, environ_name, environ)
