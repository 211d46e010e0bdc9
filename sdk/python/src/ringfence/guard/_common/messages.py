"""HTTP requests and responses, independent of the web framework."""

import hashlib
import json
import math
import re
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import IO, Any, NoReturn
from urllib.parse import parse_qsl

from ...errors import ConfigurationError
from ...names import is_resource_id
from .rejection import Json, MissingVersion, Rejection, is_about_positions

_JSON_TYPE = re.compile(r"application/([^;]+\+)?json\s*(;|$)", re.IGNORECASE)
_FORM_TYPE = re.compile(r"(application/x-www-form-urlencoded|multipart/form-data)\s*(;|$)", re.IGNORECASE)
# The key in an ASGI scope or WSGI environment for the time at which the request arrived.
RECEIVED_AT = "ringfence.received_at"
RESOURCE_HEADER = "ringfence-resource"
POSITION_HEADER = "ringfence-read-position"


@dataclass(frozen=True)
class NamedWrite:
    """A write to an endpoint, as its owner's function has described it."""

    name: str
    resource: str
    selection: Any = None
    """Further JSON that the fingerprint binds."""
    has_credential: "Callable[[Response], bool] | None" = None
    replay: "Callable[[Response], bytes] | None" = None
    """Returns the body of a replay, given the stored response."""

    def command(self, arguments: Any) -> Json:
        selection = {} if self.selection is None else {"selection": self.selection}
        return {"operation": self.name, "arguments": arguments, **selection}


@dataclass
class Declared:
    """The inputs that a framework passes to a handler or its dependencies."""

    form: bool = False
    """Whether the handler takes a form as well as JSON."""
    query: set[str] = field(default_factory=set)
    headers: set[str] = field(default_factory=set)
    cookies: dict[str, str] = field(default_factory=dict)
    secrets: set[str] = field(default_factory=set)
    """The names of parameters and members that have a secret type."""
    ignored: set[str] = field(default_factory=set)
    """The names of parameters that only choose the format of the response."""
    nulls: list[list[str | int]] = field(default_factory=list)
    """The paths of members that were sent as `null`, and that are also null in `validated` if absent."""
    members: Json = field(default_factory=dict)
    """Members of the body that `validated` lacks, but that the handler can read from the request."""
    caller: set[str] = field(default_factory=set)
    """The names of headers and cookies that describe the caller, such as credentials."""
    read_headers: set[str] = field(default_factory=set)
    """The members of `headers` that a dependency has read from the request, without declaring them."""
    watch_headers: Callable[[Callable[[str], None]], AbstractContextManager[object]] | None = None
    """Calls its argument with the name of each header that is read from the framework's request."""
    is_shared: bool | None = None
    """Whether another route has the same resource and action. `None` if the routes are not known."""
    handler: str | None = None
    """The name of the handler, which tells such routes apart."""
    write: NamedWrite | None = None
    """The operation, if the request has gone to an endpoint."""


@dataclass
class Request:
    """A write request. Create it before you read anything from the database."""

    method: str
    """The HTTP method, in uppercase."""
    path: str
    """The path of the URL."""
    headers: Mapping[str, str] = field(repr=False)
    """The headers. Repeated ones are joined with commas, if `items` returns them all."""
    params: Mapping[str, Any] = field(default_factory=dict)
    """The path parameters."""
    body: bytes = field(default=b"", repr=False)
    """The body as sent. It can be empty if `form` is set."""
    query: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The query parameters, each with a value or a list of values."""
    validated: Any = field(default=None, repr=False)
    """The body as JSON with defaults applied, if the framework has validated it."""
    form: Mapping[str, list[Any]] | None = field(default=None, repr=False)
    """The values of each form field. A file is an object with `filename`, `media_type` and `sha256`.

    Default: parsed from `body`, if that is URL-encoded and the route has `form`.
    """
    received_at: float = field(default_factory=time.monotonic, repr=False, compare=False)
    """The value of `time.monotonic()` before the application read anything for this request."""
    declared: Declared = field(default_factory=Declared, repr=False)
    """The other inputs that the framework passes to the handler. The adapters set this."""
    account: str | None = None
    """The application's account that is calling. The adapters set this from the guard's `agent`."""
    native: Any = field(default=None, repr=False, compare=False)
    """The framework's own request, which the guard's `on_rollback` then gets instead of this one."""
    render_error: Callable[[Exception], Any] | None = field(default=None, repr=False, compare=False)
    """Returns the application's `Response` to a handler's exception, or `None`. The adapters set this.

    The guard calls it only after the handler has committed, to store a 4xx for retries. It may be `async`.
    """

    def __post_init__(self) -> None:
        headers = form_of((name.lower(), value.strip()) for name, value in self.headers.items())
        self.headers = {name: ", ".join(values) for name, values in headers.items()}
        if getall := getattr(self.query, "getall", None):
            self.query = {name: getall(name) for name in self.query}

    def json(self) -> Any:
        """Parse the body, rejecting duplicate members. An empty body is `None`."""
        if not self.body:
            return None
        if not is_json(self.headers):
            raise Rejection("unsupported_media_type", "send `Content-Type: application/json`")
        try:
            return json.loads(self.body.decode(), object_pairs_hook=_unique, parse_constant=_not_json)
        except (ValueError, RecursionError) as error:
            raise Rejection("malformed_json", f"the body is not valid JSON: {error}") from error


def is_json(headers: Mapping[str, str]) -> bool:
    return bool(_JSON_TYPE.match(headers.get("content-type", "")))


def is_form(headers: Mapping[str, str]) -> bool:
    return bool(_FORM_TYPE.match(headers.get("content-type", "")))


def parse_form(request: Request) -> dict[str, list[Any]]:
    if request.headers["content-type"].lower().startswith("multipart/"):
        raise ConfigurationError(
            "the guard does not parse multipart bodies; pass their fields in `Request(form=…)`"
        )
    try:
        return form_of(parse_qsl(request.body.decode(), keep_blank_values=True, errors="strict"))
    except UnicodeDecodeError:
        raise Rejection("invalid_field", "the form is not valid UTF-8; encode it again") from None


def form_of(pairs: Iterable[tuple[str, Any]]) -> dict[str, list[Any]]:
    form: dict[str, list[Any]] = {}
    for name, value in pairs:
        form.setdefault(name, []).append(value)
    return form


def describe_upload(filename: str | None, media_type: str | None, file: IO[bytes]) -> Json:
    """Identify an uploaded file by its content, and leave it ready for the handler to read."""
    position, digest = file.tell(), hashlib.sha256()
    file.seek(0)
    while chunk := file.read(1 << 16):
        digest.update(chunk)
    file.seek(position)
    return {"filename": filename, "media_type": media_type, "sha256": digest.hexdigest()}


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
    """The HTTP status."""
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    """The headers, with lowercase names."""
    body: bytes = field(default=b"", repr=False)
    """The complete body."""
    native: Any = field(default=None, repr=False)
    """The framework's response that this was made from. It carries cookies to the first caller."""

    def __post_init__(self) -> None:
        self.headers = {name.lower(): value for name, value in self.headers.items()}

    @classmethod
    def json(cls, value: Any, status: int = 200) -> "Response":
        """Return a response with `value` as its JSON body."""
        return cls(status, {"content-type": "application/json"}, json.dumps(value).encode())


class FailedResponse(Response):
    """A response whose body reports a failure, although its status is below 400."""

    def as_refusal(self) -> Response:
        if self.native is not None:
            self.native.status_code = 422
        return Response(422, self.headers, self.body, self.native)


def split_status(result: Any) -> tuple[Any, int, dict[str, str]]:
    """Read `(body, status)` and `(body, status, headers)` as Flask does, so that an error never commits."""
    if (
        isinstance(result, tuple)
        and len(result) in (2, 3)
        and isinstance(result[0], dict | list | str | None)
    ):
        body, status, headers = result if len(result) == 3 else (result[0], result[1], dict[str, str]())
        if isinstance(status, str) and re.match(r"[1-5][0-9][0-9] ", status):
            status = int(status[:3])
        # A row such as `("name", 201)` is more likely than a successful response in that form.
        lowest = 200 if isinstance(body, dict | list) else 400
        if isinstance(status, int) and lowest <= status < 600 and isinstance(headers, Mapping | list):
            return body, int(status), {name.lower(): value for name, value in dict(headers).items()}
    return result, 200, {}


def require_complete(status: int) -> None:
    """Reject a streamed response, unless it reports an error and so needs no record."""
    if status < 400:
        raise ConfigurationError("a streamed response cannot be stored for retries; return a complete body")


def problem_response(rejection: Rejection) -> Response:
    problem = rejection.problem
    headers = {"content-type": "application/problem+json", "cache-control": "no-store"}
    headers |= {pair[0]: pair[1] for pair in rejection._headers}
    if rejection.code == "unauthenticated":
        headers["www-authenticate"] = "Ringfence-Grant"
    resource = str(problem.get("resource", ""))
    is_about_version = rejection.code == "stale_version" or isinstance(rejection, MissingVersion)
    # A handler's own rejection can have any value in `resource`.
    if is_about_version and is_resource_id(resource) and not is_about_positions(rejection):
        headers[RESOURCE_HEADER] = resource
    if "retry_after_ms" in problem:
        headers["retry-after"] = str(math.ceil(problem["retry_after_ms"] / 1000))
    return Response(problem["status"], headers, json.dumps(problem).encode())


def version_headers(version: int, resource: str | None = None) -> dict[str, str]:
    """Return the headers with which a read reports a version. An agent's job also needs `resource`."""
    headers = {"etag": f'"{version}"', "ringfence-version": str(version), "cache-control": "no-transform"}
    return headers | {RESOURCE_HEADER: resource} if resource else headers
