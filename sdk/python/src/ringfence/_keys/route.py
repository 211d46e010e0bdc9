"""The parts of a write by which a router can choose a database, and the form in which they are stored."""

import hashlib
import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple
from urllib.parse import unquote

import httpx

from .._common.types import Json
from ..errors import InvalidRequest

# Leaves room for the flags within the cluster's limit.
MAX_ROUTE_BYTES = 2000
# Stands for all parts of a route that is too long to store.
_OVERFLOW = "*"
_MAX_SHORT_CHARS = 7

# A probe leaves these flags among a route's withheld parts.
GUARD = "ringfence-guard"
"""The ID of the write's guard. A stored history can also have it for the replicas of one database."""
SELECTS = "ringfence-selects"
"""Every part of the route selects the database, whatever its name."""
DATABASE = "ringfence-database"
"""The write's database, which has answered more than once to the same credential."""
UNGUARDED = "ringfence-unguarded"
"""The flag of a step's write that has succeeded at a route without a guard, which would execute it again."""

# These describe the write itself, so a lookup does not repeat them.
_IGNORED_HEADER = re.compile(
    r"(accept|content|if|proxy|ringfence|sec|x-b3|x-datadog|x-stainless)-.*|accept|b3|baggage|cache-control"
    r"|connection|date|digest|expect|idempotency-key|keep-alive|pragma|prefer|range|repr-digest|sentry-trace"
    r"|te|traceparent|tracestate|trailer|transfer-encoding|upgrade|user-agent|x-amzn-trace-id"
    r"|x-cloud-trace-context|x-correlation-id|x-http-method-override|x-request-id|want-ringfence-resource"
)
_CREDENTIAL_NAME = re.compile(
    r"access|assert|auth|bearer|cert|code|cookie|cred|csrf|dsn|hash|jwt|key|login|mac|nonce|otp|pass|pin"
    r"|private|pw|secret|sess|sid|sig|ticket|token|xsrf"
)
_TENANT_NAME = re.compile(
    r"(x-)?(forwarded-)?(account|customer|database|db|env|environment|namespace|org|organization"
    r"|project|realm|schema|tenant|workspace)([-_]?(id|name))?"
)
# Unlike its tenant, a retry can change these when it fails over.
_LOCATION_NAME = re.compile(
    r"(x-)?(forwarded-)?(cell|cluster|host|partition|region|shard|site|zone)([-_]?(id|name))?"
)
_PLAIN = re.compile(r"[\w.:-]{0,64}", re.ASCII)
_NAME = re.compile(r"[^\s?=&:,*]+")


class Part(NamedTuple):
    """A header, or a query parameter as sent, whose name then starts with `?`."""

    name: str
    value: str

    @property
    def is_query(self) -> bool:
        return self.name.startswith("?")

    @property
    def label(self) -> str:
        """The name by which a worker declares the part."""
        return unquote(self.name.removeprefix("?") or self.value).lower()

    @property
    def is_tenant(self) -> bool:
        return bool(_TENANT_NAME.fullmatch(self.label))

    @property
    def pair(self) -> str:
        return self.value if self.name == "?" else f"{self.name[1:]}={self.value}"

    @property
    def may_be_stored(self) -> bool:
        is_flag = self.name == "?"
        return is_flag or bool(_PLAIN.fullmatch(self.value) and not _CREDENTIAL_NAME.search(self.label))

    @property
    def is_short(self) -> bool:
        """Whether the value is too short for a key, so that it may be stored although its name is unknown."""
        return self.may_be_stored and len(self.value) <= _MAX_SHORT_CHARS

    def digested(self, job: str) -> "Part":
        return Part(self.name, hashlib.sha256(f"{job}\n{self.name}\n{self.value}".encode()).hexdigest()[:8])


Parts = tuple[Part, ...]


@dataclass(frozen=True)
class Route:
    headers: Parts = ()
    query: tuple[str, ...] = ()
    withheld: Parts = ()
    """The digests of the values that may be secret."""

    @classmethod
    def parse(cls, body: Json) -> "Route":
        headers, withheld = (tuple(map(Part._make, body.get(name, ()))) for name in ("headers", "withheld"))
        return cls(headers, tuple(body.get("query", ())), withheld)

    @property
    def stored(self) -> Parts:
        return (*self.headers, *map(_query_part, self.query))

    @property
    def secrets(self) -> Parts:
        return tuple(part for part in self.withheld if part.name not in (GUARD, SELECTS, DATABASE, UNGUARDED))

    def has(self, flag: str) -> bool:
        return any(part.name == flag for part in self.withheld)

    def with_withheld(self, *flags: Part) -> "Route":
        return replace(self, withheld=(*self.withheld, *flags))

    def digests(self, job: str) -> set[Part]:
        return {*(part.digested(job) for part in self.stored), *self.secrets}


class RoutingNames:
    """The headers and query parameters that select a database: the usual ones and the declared ones."""

    def __init__(self, declared: Iterable[str] | None = None) -> None:
        self.is_complete = declared is not None
        """Whether the worker has declared the names, so that no probe looks for others."""
        names = list(declared or ())
        if isinstance(declared, str) or not all(isinstance(it, str) and _NAME.fullmatch(it) for it in names):
            raise InvalidRequest('routing must list names of headers or query parameters, as in ["X-Pool"]')
        self._declared = {unquote(name).lower() for name in names}

    def counts(self, part: Part) -> bool:
        is_usual = part.is_tenant or bool(_LOCATION_NAME.fullmatch(part.label))
        return is_usual or part.name == _OVERFLOW or self.is_declared(part)

    def is_declared(self, part: Part) -> bool:
        return part.label in self._declared

    def route_of(self, job: str, parts: Parts, probed: Parts = ()) -> Route:
        """Return the route with the parts that count, and with those that a probe has found."""
        parts = tuple(part for part in parts if self.counts(part) or part in probed)
        stored = [part for part in parts if (part.is_short if part in probed else part.may_be_stored)]
        route = Route(
            tuple(part for part in stored if not part.is_query),
            tuple(part.pair for part in stored if part.is_query),
            tuple(part.digested(job) for part in parts if part not in stored),
        )
        if sum(len(name + value) for name, value in route.stored + route.withheld) <= MAX_ROUTE_BYTES:
            return route
        whole = Part(_OVERFLOW, "\n".join(text for part in parts for text in part))
        return Route(withheld=(whole.digested(job),))

    def identity_of(self, job: str, route: Route) -> set[Part]:
        """Return the digests by which routes are compared. A stored route can have other parts too."""
        stored = (part.digested(job) for part in route.stored if self.counts(part))
        return {*stored, *filter(self.counts, route.withheld)}


def parts_of(request: Any, names: RoutingNames) -> Parts:
    """Return the headers of a request by name, and then its query parameters in their order."""
    url = httpx.URL(str(request.url))
    headers = headers_of(request, url.netloc.decode())
    return (
        *(part for part in headers if names.counts(part) or not _IGNORED_HEADER.fullmatch(part.name)),
        *(_query_part(pair) for pair in url.query.decode().split("&") if pair),
    )


def headers_of(request: Any, host: str) -> list[Part]:
    """Return the headers by name, without a `Host` that only repeats the URL."""
    pairs = request.headers.items()
    headers = sorted(Part(header_text(name).lower(), header_text(value)) for name, value in pairs)
    return [part for part in headers if part != Part("host", host)]


def _query_part(pair: str) -> Part:
    name, equals, value = pair.partition("=")
    return Part(f"?{name}", value) if name and equals else Part("?", pair)


def header_text(value: str | bytes) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
