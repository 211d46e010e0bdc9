"""The parts of a write by which a router can choose a database, and the form in which they are stored."""

import hashlib
import re
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import httpx

from .._types import Json

# Leaves room for the guard's ID within the cluster's limit.
MAX_ROUTE_BYTES = 2000
GUARD = "ringfence-guard"

_IGNORED_HEADER = re.compile(
    r"(accept|content|if|proxy|ringfence|sec|x-b3|x-datadog|x-stainless)-.*|accept|b3|baggage|cache-control"
    r"|connection|date|digest|expect|idempotency-key|keep-alive|pragma|prefer|range|repr-digest|sentry-trace"
    r"|te|traceparent|tracestate|trailer|transfer-encoding|upgrade|user-agent|x-amzn-trace-id"
    r"|x-cloud-trace-context|x-correlation-id|x-http-method-override|x-request-id"
)
_CREDENTIAL_NAME = re.compile(
    r"access|assert|auth|bearer|cert|code|cookie|cred|csrf|dsn|hash|jwt|key|login|mac|nonce|otp|pass|pin"
    r"|private|pw|secret|sess|sid|sig|ticket|token|xsrf"
)
_ROUTING_NAME = re.compile(
    r"(\?|x-)?(forwarded-)?(account|cell|cluster|customer|database|db|env|environment|host|namespace|org"
    r"|organization|partition|project|realm|region|schema|shard|site|tenant|workspace|zone)([-_]?(id|name))?"
)
_PLAIN = re.compile(r"[\w.:-]{0,64}", re.ASCII)
_QUERY_PAIR = re.compile(r"([\w.-]{1,32})=([^=].*)", re.ASCII)
_MAX_SHORT_CHARS = 7


class Part(NamedTuple):
    """A header, or a query parameter as sent, whose name then starts with `?`."""

    name: str
    value: str

    @property
    def is_query(self) -> bool:
        return self.name.startswith("?")

    @property
    def pair(self) -> str:
        return self.value if self.name == "?" else f"{self.name[1:]}={self.value}"

    @property
    def may_be_stored(self) -> bool:
        name = self.name.lower()
        if _CREDENTIAL_NAME.search(name) or not _PLAIN.fullmatch(self.value):
            return False
        return len(self.value) <= _MAX_SHORT_CHARS or bool(_ROUTING_NAME.fullmatch(name))

    def digested(self, job: str) -> "Part":
        return Part(self.name, hashlib.sha256(f"{job}\n{self.name}\n{self.value}".encode()).hexdigest()[:8])


Parts = tuple[Part, ...]


@dataclass(frozen=True)
class Route:
    headers: Parts = ()
    query: tuple[str, ...] = ()
    withheld: Parts = ()
    """The digests of the other parts, and of the ID of a guard that the route has reached."""

    @classmethod
    def of(cls, job: str, parts: Parts) -> "Route":
        route = cls(
            tuple(part for part in parts if part.may_be_stored and not part.is_query),
            tuple(part.pair for part in parts if part.may_be_stored and part.is_query),
            tuple(part.digested(job) for part in parts if not part.may_be_stored),
        )
        if sum(len(name + value) for name, value in route.stored + route.withheld) <= MAX_ROUTE_BYTES:
            return route
        return cls(withheld=(Part("*", "\n".join(text for part in parts for text in part)).digested(job),))

    @classmethod
    def parse(cls, body: Json) -> "Route":
        headers, withheld = (tuple(map(Part._make, body.get(name, ()))) for name in ("headers", "withheld"))
        return cls(headers, tuple(body.get("query", ())), withheld)

    @property
    def stored(self) -> Parts:
        return (*self.headers, *map(_query_part, self.query))

    def without_guard(self) -> "Route":
        return replace(self, withheld=tuple(part for part in self.withheld if part.name != GUARD))


def parts_of(request: Any) -> Parts:
    """Return the headers of a request by name, and then its query parameters in their order."""
    url = httpx.URL(str(request.url))
    headers = sorted(Part(_text(name).lower(), _text(value)) for name, value in request.headers.items())
    own_host = Part("host", url.netloc.decode())
    return (
        *(part for part in headers if part != own_host and not _IGNORED_HEADER.fullmatch(part.name)),
        *(_query_part(pair) for pair in url.query.decode().split("&") if pair),
    )


def _query_part(pair: str) -> Part:
    # Text without a value may itself be a credential, so it must not become a name.
    match = _QUERY_PAIR.fullmatch(pair)
    return Part(f"?{match[1]}", match[2]) if match else Part("?", pair)


def _text(value: str | bytes) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
