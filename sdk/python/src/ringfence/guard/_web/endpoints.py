"""Decides what an agent's request to an endpoint is. A write then takes the path of a protected route."""

import dataclasses
import re
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from ...errors import ConfigurationError
from ...names import is_resource_id, resource_id
from .._common.messages import FailedResponse, NamedWrite, Request, Response
from .._common.rejection import Json, Rejection
from .._database.coroutines import resolved
from .._database.tags import request_tag, tagging_tasks
from .._guard import Guard
from .._protection.positions import require_arrival
from .._route.operations import READ, UNGUARDED, OperationRoute, Operations, route_of
from .._route.route import Route
from .._route.sharing import READ_METHODS, wants_position
from .._write.lookup import OUTCOME_HEADER
from .screening import Screening, refuse_preview, require_screened
from .startup import Endpoint

MAX_BODY_BYTES = 1 << 20

_CHARSET = re.compile(r'charset\s*=\s*"?([^";\s]*)', re.IGNORECASE)


class OperationEndpoint(Endpoint):
    def __init__(
        self,
        guard: Guard,
        operations: Operations,
        prefix: str,
        handler: Callable[..., Any],
        database: Any,
        max_body_bytes: int,
    ) -> None:
        if not isinstance(operations, Operations):
            raise ConfigurationError("invalid `operations`; pass `graphql(…)`, `mcp(…)` or `Operations(…)`")
        if not is_resource_id(prefix):
            raise ConfigurationError(f"invalid prefix={prefix!r}; use the application's name, such as `shop`")

        # People's requests are not parsed, so their commits are not counted.
        every = OperationRoute(f"{prefix}/@", "any", protected=True, atomic=False)
        super().__init__(guard, every, handler, database, asks_screening=True)
        self.operations, self.max_body_bytes, self._prefix = operations, max_body_bytes, prefix
        table = operations._table
        self._routes: list[Route] = [route_of(prefix, each) for each in table.writes()] if table else [every]

    @property
    def fixed_route(self) -> None:
        return None

    def routes(self, method: str) -> list[Route]:
        return self._routes if method == "POST" else []

    def describe(self, route: Route) -> Json:
        assert isinstance(route, OperationRoute)
        described = self.guard.describe(route) | {"operation": route.name}
        if route.name is None:
            del described["action"], described["operation"]
            described["resource"] = f"{self._prefix}/{{operation}}"
        return described

    def caller(self, native: Any, screening: Screening | None) -> tuple[bool, str | None]:
        """Return whether a request is an agent's, and its account. The screening has called `agent`."""
        account = screening.account if screening else self.account_of(native)
        is_agents = account is not None or not self.guard._agent or wants_position(native.headers.keys())
        return is_agents and native.method != "OPTIONS", account

    def admit(
        self, request: Request, screening: Screening | None, environment: Mapping[str, object]
    ) -> Route | None:
        """Return the route of a write, or `None` if the handler runs without one. Raises `Rejection`."""
        require_screened(self.guard, request, screening)
        require_arrival(self.route, request.headers, environment)
        self._require_json(request)

        operation = self.operations._operation(request)
        if operation == READ:
            return None
        if operation is None or request.method in READ_METHODS:
            detail = (
                f"the operation of this {request.method} is closed to agents; "
                "send a write by POST, and ask the service's owner to declare it"
            )
            raise Rejection("forbidden", detail, field="operation")
        if operation == UNGUARDED:
            if rejection := refuse_preview(request.headers):
                raise rejection
            if tag := request_tag():
                tag.has_ended = True
            return None

        route = route_of(self._prefix, operation)
        request.validated = operation.get("command")
        request.declared.write = NamedWrite(
            operation["name"],
            _resource_of(route, operation.get("resource")),
            operation.get("selection"),
            operation.get("has_credential"),
            operation.get("replay"),
        )
        return route

    def require_size(self, size: int) -> None:
        if size > self.max_body_bytes:
            detail = f"the body exceeds {self.max_body_bytes} bytes; send a smaller one"
            raise Rejection("body_too_large", detail)

    def _require_json(self, request: Request) -> None:
        """The server must not be able to read another operation from the body."""
        self.require_size(len(request.body))
        charsets = {name.lower() for name in _CHARSET.findall(request.headers.get("content-type", ""))}
        is_encoded = request.headers.get("content-encoding", "identity").lower() != "identity"
        if request.form is not None or (request.body and (is_encoded or charsets - {"utf-8", "utf8"})):
            raise Rejection("unsupported_media_type", "send `application/json` in UTF-8, without compression")
        request.json()

    async def handle(
        self, call: Callable[[], Any], loan: AbstractAsyncContextManager[object] | None = None
    ) -> Response:
        """Run the handler of a write. `call` returns its `Response`, and may be `async`."""
        # A tool can outlive its request, as when the agent ends its session. It must not write unchecked.
        with tagging_tasks() as release:
            async with loan or nullcontext():
                response: Response = await resolved(call())
            has_failed = response.status < 400 and self._has_failed(response)
            if response.status < 500:
                release()
        return FailedResponse(**vars(response)) if has_failed else response

    def _has_failed(self, response: Response) -> bool:
        try:
            return bool(self.operations._failed and self.operations._failed(response))
        except Exception as error:
            raise ConfigurationError(
                f"`failed` cannot read a write's response with the status {response.status} ({error}); "
                "make the handler return one complete result"
            ) from error


def for_retry(request: Request, response: Response) -> Response:
    """Give a replay what its protocol copies from each request, such as an ID."""
    write = request.declared.write
    if write and write.replay and response.headers.get(OUTCOME_HEADER) == "replayed":
        return dataclasses.replace(response, body=write.replay(response))
    return response


def _resource_of(route: Route, name: object) -> str:
    if name is None:
        return route.resource
    if not isinstance(name, str):
        raise ConfigurationError(f"an operation's resource is a {type(name).__name__}; return a string")
    try:
        return resource_id(name)
    except ValueError as error:
        raise Rejection("invalid_resource", str(error)) from error
