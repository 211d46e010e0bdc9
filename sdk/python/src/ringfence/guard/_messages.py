"""HTTP requests and responses, independent of the web framework."""

import json
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NoReturn

from ._rejection import Json, Rejection

_JSON_TYPE = re.compile(r"application/([^;]+\+)?json\s*(;|$)", re.IGNORECASE)


@dataclass
class Request:
    """A write request. Join repeated headers with commas. `params` are the path parameters."""

    method: str
    path: str
    headers: Mapping[str, str] = field(repr=False)
    params: Mapping[str, Any] = field(default_factory=dict)
    body: bytes = field(default=b"", repr=False)
    query: Mapping[str, Any] = field(default_factory=dict, repr=False)
    validated: Any = field(default=None, repr=False)
    """The body as JSON with defaults applied, if the framework has validated it."""

    def __post_init__(self) -> None:
        self.headers = {name.lower(): value.strip() for name, value in self.headers.items()}

    def json(self) -> Any:
        """Parse the body, rejecting duplicate members. An empty body is `None`."""
        if not self.body:
            return None
        if not _JSON_TYPE.match(self.headers.get("content-type", "")):
            raise Rejection("unsupported_media_type", "send `Content-Type: application/json`")
        try:
            return json.loads(self.body.decode(), object_pairs_hook=_unique, parse_constant=_not_json)
        except (ValueError, RecursionError) as error:
            raise Rejection("malformed_json", f"the body is not valid JSON: {error}") from error


def _unique(pairs: list[tuple[str, Any]]) -> Json:
    members: Json = {}
    for name, value in pairs:
        if name in members:
            raise Rejection("duplicate_field", f"the body repeats {name!r}; send it once", field=name)
        members[name] = value
    return members


def _not_json(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not a JSON number")


@dataclass
class Response:
    """A response. A status of 400 or more rolls back the write."""

    status: int = 200
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    body: bytes = field(default=b"", repr=False)
    native: Any = field(default=None, repr=False)
    """The framework's response that this was made from. It carries cookies to the first caller."""

    def __post_init__(self) -> None:
        self.headers = {name.lower(): value for name, value in self.headers.items()}

    @classmethod
    def json(cls, value: Any, status: int = 200) -> "Response":
        return cls(status, {"content-type": "application/json"}, json.dumps(value).encode())


def problem_response(rejection: Rejection) -> Response:
    problem = rejection.problem
    headers = {"content-type": "application/problem+json", "cache-control": "no-store"}
    if rejection.code == "unauthenticated":
        headers["www-authenticate"] = "Ringfence-Grant"
    if "retry_after_ms" in problem:
        headers["retry-after"] = str(math.ceil(problem["retry_after_ms"] / 1000))
    return Response(problem["status"], headers, json.dumps(problem).encode())


def version_headers(version: int) -> dict[str, str]:
    """Return the headers with which a read reports the resource's version."""
    return {"etag": f'"{version}"', "ringfence-version": str(version), "cache-control": "no-transform"}
