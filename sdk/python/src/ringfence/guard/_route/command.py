"""The command of a request: every input that can change its effect. See docs/reference/fingerprint.md."""

import hashlib
import json
import re
import string
import uuid
from collections.abc import Callable, Collection
from typing import Any

from ..._common.log import guard_log as log
from ...names import is_resource_id, resource_id
from .._common.credentials import (
    NameTest,
    has_credential,
    is_credential,
    is_credential_header,
    is_credential_name,
)
from .._common.messages import POSITION_HEADER, Request, is_form, parse_form
from .._common.rejection import Json, Rejection
from .._common.spellings import is_unusual
from .reads import WatchedDict, WatchedRequest, appears, is_paired, parts_of, values_of
from .route import Route, placeholders

_MAX_BUSINESS_KEY_BYTES = 255
# Pydantic dumps every secret as this text.
_MASK = "*" * 10
# Django and WTForms put a new token into each page, so a command that had it would never match its approval.
_CSRF_FIELDS = ("csrfmiddlewaretoken", "csrf_token")


class Secret(str):
    """Text that the handler may read, but that previews and approvals show only as an HMAC."""

    plain: Any
    """The JSON value that this text stands for. Default: the text."""
    is_digest = False
    """Whether the text is the SHA-256 of a body with a secret."""


Hide = Callable[[Any], Json]
"""Returns what stands for a secret value in a command."""


def digest(data: bytes) -> Json:
    return {"sha256": hashlib.sha256(data).hexdigest()}


def conceal(value: Any, hide: Hide, is_listed: NameTest) -> Any:
    """Replace each secret, and each member with the name of a credential."""
    if isinstance(value, dict):
        return {
            name: hide(item) if is_credential(str(name), item, is_listed) else conceal(item, hide, is_listed)
            for name, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [conceal(item, hide, is_listed) for item in value]
    return hide(value) if isinstance(value, Secret) else value


def _secret_digest(data: bytes) -> Secret:
    text = Secret(digest(data)["sha256"])
    text.plain, text.is_digest = digest(data), True
    return text


def reveal(value: Any) -> Any:
    return map_text(value, lambda text: getattr(text, "plain", text) if isinstance(text, Secret) else text)


def map_text(value: Any, convert: Callable[[str], Any]) -> Any:
    if isinstance(value, dict):
        return {name: map_text(item, convert) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [map_text(item, convert) for item in value]
    return convert(value) if isinstance(value, str) else value


def _wrap_secrets(value: Any, names: Collection[str]) -> Any:
    if not names:
        return value
    if isinstance(value, dict):
        return {k: map_text(v, Secret) if k in names else _wrap_secrets(v, names) for k, v in value.items()}
    return [_wrap_secrets(item, names) for item in value] if isinstance(value, list) else value


def _spelling(name: str) -> str:
    """Treat `dryRun` and `dry_run` as one member, which a validator may have renamed."""
    return re.sub("[-_]", "", str(name).lower())


def _contains(part: Any, members: Json) -> bool:
    return isinstance(part, dict) and members.items() <= part.items()


def _without_csrf(fields: Any) -> Any:
    if not isinstance(fields, dict):
        return fields
    return {name: value for name, value in fields.items() if name not in _CSRF_FIELDS}


def combine(body: Any, inputs: Json) -> Any:
    extra = {name: section for name, section in inputs.items() if section}
    return {"body": body, **extra} if extra else body


class Command:
    """`value` is for the handler. `full` is fingerprinted, and adds the inputs that `value` leaves out."""

    def __init__(self, route: Route, request: Request) -> None:
        if route.form and request.form is None and is_form(request.headers):
            request.form = parse_form(request)
        self._route, self._request = route, request
        self._watched = WatchedRequest(request)
        self._members = dict(request.declared.members)
        self._content: Any = None
        self.value = self._validate(self._build())
        if (route.command or route.validate) and any(part == _MASK for part in parts_of(self.value)):
            self._content = _secret_digest(request.body or json.dumps(request.form, sort_keys=True).encode())
        self.kept = self._without_ignored(self.value) if isinstance(self.value, dict) else self.value
        if write := request.declared.write:
            self.kept = write.command(self.kept)
        self.all_inputs = self.sections(needs_pairs=True)
        self.inputs = self._without_caller()
        self.full = self.with_inputs(self.inputs)

    def concealed(self, inputs: Json, hide: Hide, is_listed: NameTest = is_credential_name) -> Any:
        """Return the form that an approver sees."""
        headers = {
            name: Secret(value) if value and is_credential_header(name) else value
            for name, value in inputs["headers"].items()
        }
        content = inputs["content"]
        is_digest = isinstance(content, dict) and self._request.form is None
        if is_digest and has_credential(self._request.body, is_listed):
            content = content | {"sha256": Secret(content["sha256"])}
        return conceal(self.with_inputs(inputs | {"headers": headers, "content": content}), hide, is_listed)

    def accounted_headers(self) -> set[str]:
        """Return the names of the headers that the command has, or that are declared to have no effect."""
        listed = map(str.lower, (*self._route.command_headers, *self._route.ignore))
        return {*listed, *self._watched.watched_headers.read, *self._request.declared.headers}

    def with_inputs(self, inputs: Json) -> Any:
        if self._request.form is None:
            return combine(self.kept, inputs)
        fields = {name: _without_csrf(inputs[name]) for name in ("content", "members")}
        return combine(_without_csrf(self.kept), inputs | fields)

    def _without_caller(self) -> Json:
        caller = self._request.declared.caller - {*self.command_headers()}
        return self.all_inputs | {
            section: {name: value for name, value in self.all_inputs[section].items() if name not in caller}
            for section in ("headers", "cookies")
        }

    def command_headers(self) -> Json:
        return {name.lower(): self._request.headers.get(name.lower()) for name in self._route.command_headers}

    def _build(self) -> Any:
        route, request = self._route, self._request
        if route.form and request.form is None:
            detail = "send `Content-Type: application/x-www-form-urlencoded` or `multipart/form-data`"
            raise Rejection("unsupported_media_type", detail)
        if not route.command:
            accepted = {*request.declared.query, *request.declared.ignored, *route.ignore}
            takes_any = route.protected or request.account is not None
            if not takes_any and (unknown := set(request.query) - accepted):
                raise Rejection(
                    "unknown_field", "this route does not take that query parameter", field=min(unknown)
                )
            return self._body()
        command = route.command(self._watched)
        # A function that reads the body chooses its members deliberately.
        if self._watched.read & {"body", "form", "validated"}:
            self._members = {}
        elif request.form is not None:
            self._content = self._body()
        elif request.body:
            self._content = {"media_type": request.headers.get("content-type"), **digest(request.body)}
        return command

    def _body(self) -> Any:
        request = self._request
        has_form = request.form is not None or (request.body and is_form(request.headers))
        if has_form and not (self._route.form or request.declared.form):
            detail = "send `Content-Type: application/json`; a route that takes a form needs `form=True`"
            raise Rejection("unsupported_media_type", detail)
        if request.form is not None:
            body = {
                name: values[0] if len(values) == 1 else list(values) for name, values in request.form.items()
            }
        else:
            body = request.json()
        return (
            _wrap_secrets(body, request.declared.secrets) if request.validated is None else request.validated
        )

    def _validate(self, command: Any) -> Any:
        if not self._route.validate:
            return command
        watched = WatchedDict(command) if isinstance(command, dict) else command
        try:
            result = self._route.validate(watched)
        except ValueError as error:
            raise Rejection("invalid_field", str(error)) from error
        if isinstance(watched, WatchedDict) and not any(
            _contains(part, watched) for part in parts_of(result)
        ):
            # The handler could still take a member that the function has overlooked from the request.
            kept = {_spelling(name) for name in result} if isinstance(result, dict) else set()
            overlooked = {
                name for name in command if name not in watched.read and _spelling(name) not in kept
            }
            self._members |= {name: command[name] for name in overlooked}
        return dict(result) if isinstance(result, WatchedDict) else result

    def sections(self, needs_pairs: bool) -> Json:
        def is_kept(name: str, values: list[Any]) -> bool:
            return appears(name, values, self.value) and (
                not needs_pairs or is_paired(name, values, self.value)
            )

        route, request, watched = self._route, self._request, self._watched
        declared = request.declared
        params = set() if "path" in watched.read else request.params.keys() - placeholders(route)
        params -= watched.watched_params.read
        if "params" in watched.read:
            params = {name for name in params if not is_kept(name, [request.params[name]])}
        query = set(request.query) - watched.watched_query.read
        if watched.watched_query.listed:
            query = {name for name in query if not is_kept(name, values_of(request.query, name))}
        ignored_headers = {name.lower() for name in route.ignore} | watched.watched_headers.read
        headers = {
            name: request.headers[name]
            for name in request.headers.keys() & declared.headers - ignored_headers - {POSITION_HEADER}
        }
        sections = {
            "params": {name: self._param(name) for name in params},
            "query": {name: values_of(request.query, name) for name in query},
            "headers": headers,
            "cookies": {} if "cookie" in ignored_headers else map_text(declared.cookies, Secret),
            "members": self._members,
        }
        sections = {
            k: _wrap_secrets(self._without_ignored(v), declared.secrets) if v else {}
            for k, v in sections.items()
        }
        sections["headers"] |= self.command_headers()
        nulls = [path for path in declared.nulls if path[0] not in route.ignore and self._has_member(path[0])]
        return sections | {"nulls": nulls, "content": self._content}

    def _has_member(self, name: str | int) -> bool:
        return not self._route.command or not isinstance(self.value, dict) or name in self.value

    def _param(self, name: str) -> Any:
        value = self._request.params[name]
        if isinstance(value, uuid.UUID):
            return str(value)
        # The text of a converter's object need not identify it, but the path does.
        return value if isinstance(value, str | int | float | None) else self._request.path

    def _without_ignored(self, members: Json) -> Json:
        ignored = {*self._route.ignore}
        if members is not self.value:
            ignored |= self._request.declared.ignored
        return {name: value for name, value in members.items() if name not in ignored}


def resource_of(route: Route, request: Request, command: Any) -> str:
    if write := request.declared.write:
        return write.resource
    try:
        name = route.resource.format_map({"command": command, **request.params})
        resource = resource_id(name) if route.escape else name
    except (LookupError, TypeError, ValueError) as error:
        raise Rejection("invalid_resource", f"cannot fill in `{route.resource}`: {error!r}") from error
    if not is_resource_id(resource):
        detail = "a resource ID has 1 to 16 segments, each of 1 to 128 of `A-Z a-z 0-9 . _ ~ : @ + -`"
        raise Rejection("invalid_resource", detail)
    return resource


def check_spelling(route: Route, request: Request, command: Any) -> None:
    """Reject a key such as `07`, which could reach the row of `7` past that row's leases and rules."""
    if route.protected or route.text_keys:
        return  # The database names the rows of a protected route.
    formatter, values = string.Formatter(), {"command": command, **request.params}
    for _, name, _, _ in formatter.parse(route.resource):
        value = name and formatter.get_field(name, (), values)[0]
        if isinstance(value, str) and any(map(is_unusual, value.split("/"))):
            detail = (
                f"the key {value!r} is an unusual spelling of a number or UUID; use the usual one. "
                "If the keys are text, the service's owner must declare the route with `text_keys=True`"
            )
            raise Rejection("invalid_resource", detail)


def business_key_of(route: Route, command: Any) -> str | None:
    key = route.business_key(command) if route.business_key else None
    if key is None:
        return None
    if not isinstance(key, str) or "\0" in key or not 0 < len(key.encode()) <= _MAX_BUSINESS_KEY_BYTES:
        raise Rejection("invalid_field", "the business key must be a string of 1 to 255 bytes without NUL")
    return key


def disregards_independent(route: Route, command: Any) -> bool:
    """Return the route's declaration for a command, or raise `Rejection` if its function fails."""
    if not callable(route.disregards_independent):
        return route.disregards_independent

    try:
        result = route.disregards_independent(command)
    except Rejection:
        raise
    except Exception as error:
        log.warning("`disregards_independent` of a write to %s failed", route.resource, exc_info=True)
        detail = (
            f"the route's `disregards_independent` failed for this command with {type(error).__name__}; "
            "correct the command, or ask the service's owner to check the log"
        )
        raise Rejection("invalid_field", detail) from None

    if not isinstance(result, bool):
        detail = "the route's `disregards_independent` did not return a bool; ask its owner to correct it"
        raise Rejection("forbidden", detail)
    return result
