"""Wraps the function of a path operation."""

import asyncio
import dataclasses
import functools
import inspect
import re
import sys
from collections.abc import Callable
from typing import Annotated, Any

import fastapi
from anyio import from_thread
from fastapi.concurrency import run_in_threadpool
from fastapi.dependencies.utils import get_dependant

from ...errors import ConfigurationError
from .._asgi import app as asgi
from .._common.messages import Request, Response
from .._common.rejection import Json
from .._database.database import resolved, run_blocking
from .._guard import Guard
from .._protection.positions import require_arrival
from .._route.route import Route, placeholders
from .._web.screening import SCREENING, require_screened
from .._web.startup import Endpoint
from .._write.inner_routes import OpenWrite
from .._write.write import Write
from .accounts import account_dependency
from .database import DATABASE, find_database, is_async_database
from .exchange import Exchange, open_exchange
from .inputs import Inputs, body_among, read_request, signature_of
from .pydantic import to_command

EXCHANGE = "ringfence_exchange"
_ACCOUNT = "ringfence_account"

Handler = Callable[..., Any]


class Operation:
    """A guarded handler. `database` is the dependency that opens its session, if no parameter has that."""

    def __init__(
        self, guard: Guard, route: Route, handler: Handler, database: Any, asks_screening: bool = False
    ) -> None:
        if is_stream(handler):
            raise ConfigurationError(
                f"{handler.__name__} streams a response that cannot be stored; return a complete body"
            )
        self.declared = Endpoint(guard, route, handler, asks_screening=asks_screening)
        self._form_route = dataclasses.replace(route, form=True)
        self._database = database
        self._is_async = inspect.iscoroutinefunction(handler)
        self._own_signature = signature_of(handler)
        self._write_name = _write_parameter(self.declared, self._own_signature)
        self._inputs: Inputs | None = None
        self._function = handler

    def signature(self) -> inspect.Signature:
        """Return the handler's signature with the guard's dependencies."""
        own = [each for name, each in self._own_signature.parameters.items() if name != self._write_name]
        # A method's instance stays first, where Python binds it and a class-based controller injects it.
        instance = [own.pop(0)] if own and own[0].name == "self" else []

        # The exchange notes the request's arrival, so it comes before the dependencies that read rows.
        parameters = [_parameter(EXCHANGE, open_exchange), *(it.replace(kind=it.KEYWORD_ONLY) for it in own)]
        if self._database:
            parameters.append(_parameter(DATABASE, self._database))
        if (agent := self.declared.guard._agent) and not self.declared.asks_screening:
            # This comes last, after the dependencies that authenticate the request.
            parameters.append(_parameter(_ACCOUNT, account_dependency(self.declared, agent)))
        return self._own_signature.replace(parameters=[*instance, *parameters])

    def as_function(self) -> Handler:
        """Return a function that FastAPI calls with its dependencies, and that other code can call too."""

        def endpoint(*args: Any, **arguments: Any) -> Any:
            return (self.serve if EXCHANGE in arguments else self._call)(args, arguments)

        async def async_endpoint(*args: Any, **arguments: Any) -> Any:
            return await endpoint(*args, **arguments)

        function = async_endpoint if self._is_async else _marked_async(endpoint)
        functools.update_wrapper(function, self.declared.handler)
        vars(function)["__signature__"] = self.signature()
        self.declared.attach(function)
        self._function = function
        return function

    async def serve(self, args: tuple[Any, ...], arguments: Json) -> Any:
        declared, handler = self.declared, functools.partial(self.declared.handler, *args)
        exchange: Exchange = arguments.pop(EXCHANGE)
        named_db = arguments.pop(DATABASE, None)
        account = self._account(exchange, arguments)
        if asgi.is_unguarded(declared, exchange.request, account):
            return await exchange.call_unguarded(handler, arguments)

        db = named_db if self._database else find_database(arguments)
        route, request = await self._read(exchange, arguments)
        request.account = account
        require_screened(declared.guard, request, exchange.request.scope.get(SCREENING))
        require_arrival(route, request.headers, exchange.request.scope)

        async def call(write: Write) -> Response:
            return await exchange.serialize(await resolved(handler(**arguments, **self._added(write))))

        earlier_headers = list(exchange.injected.headers.raw)
        response = await self._execute(db, route, request, call)
        native = asgi.to_native(response)
        if not response.native:
            # The dependencies have also run for a replay or a rejection.
            native.headers.raw.extend(
                each for each in earlier_headers if each[0].decode() not in response.headers
            )
        return native

    def _account(self, exchange: Exchange, arguments: Json) -> str | None:
        if not self.declared.asks_screening:
            account: str | None = arguments.pop(_ACCOUNT, None)
            return account

        screening = exchange.request.scope.get(SCREENING)
        if not screening:
            raise ConfigurationError(
                "the guard does not see the application that includes this router; call `install(app)`"
            )
        screened: str | None = screening.account
        return screened

    async def _read(self, exchange: Exchange, arguments: Json) -> tuple[Route, Request]:
        # A function can serve several routes, each with its own dependencies.
        dependant = exchange.route.dependant
        if not (inputs := self._inputs) or inputs.tree[0] is not dependant:
            inputs = self._inputs = Inputs(dependant)

        route = self._form_route if inputs.takes_form else self.declared.route
        return route, await read_request(exchange.request, inputs, arguments, route.form)

    async def _execute(self, db: Any, route: Route, request: Request, call: Handler) -> Response:
        guard = self.declared.guard
        if self._is_async and is_async_database(type(db)):
            return await guard.execute_async(db, route, request, call)

        # The guard's statements can wait for another request, so they must not block the event loop.
        def run(write: Write) -> Any:
            return from_thread.run(call, write) if self._is_async else run_blocking(call(write))

        return await run_in_threadpool(guard.execute, db, route, request, run)

    def _added(self, write: Write) -> Json:
        return {self._write_name: write} if self._write_name else {}

    def _call(self, args: tuple[Any, ...], arguments: Json) -> Any:
        """Call the handler for other code. Within an agent's write, it must meet this route's rules too."""
        handler, route = self.declared.handler, self.declared.route
        if not (outer := self.declared.enclosing_write({})):
            return handler(*args, **arguments)

        bound = self._own_signature.bind_partial(*args, **arguments)
        given = {*bound.arguments}
        bound.apply_defaults()

        def run(write: Write) -> Any:
            return handler(*args, **arguments, **({} if self._write_name in given else self._added(write)))

        call = outer.call_async if self._is_async else outer.call
        return call(route, self._inner_request(outer, bound.arguments), run)

    def _inner_request(self, outer: OpenWrite, arguments: Json) -> Request:
        """Describe a call as the request that would have had its arguments."""
        route, enclosing = self.declared.route, outer.write._attempt.request
        names = {*placeholders(route), *re.findall(r"{(\w+)}", " ".join(route.covers))} - {"command"}
        params = {name: to_command(arguments[name], partial=False) for name in names & arguments.keys()}
        request = Request(enclosing.method, enclosing.path, enclosing.headers, params)

        dependant = get_dependant(path="".join(f"/{{{name}}}" for name in params), call=self._function)
        if dependant.body_params and all(field.name in arguments for field in dependant.body_params):
            request.validated = to_command(body_among(dependant, arguments), partial=False)
        return request


def is_stream(handler: Handler) -> bool:
    return inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)


def _write_parameter(endpoint: Endpoint, signature: inspect.Signature) -> str | None:
    name = next((name for name, each in signature.parameters.items() if each.annotation is Write), None)
    if endpoint.route.protected and name:
        raise ConfigurationError(
            f"{endpoint.handler.__name__} is `protected`, and gets no `Write`; remove `{name}`"
        )
    if not endpoint.route.protected and not name:
        raise ConfigurationError(f"{endpoint.handler.__name__} has no `Write` parameter; add `write: Write`")
    return name


def _parameter(name: str, dependency: Any) -> inspect.Parameter:
    # Only with the handler's own options, such as `scope`, does a dependency give the same session.
    depends = dependency if hasattr(dependency, "use_cache") else fastapi.Depends(dependency)
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, annotation=Annotated[Any, depends])


def _marked_async(function: Handler) -> Handler:
    """Make FastAPI await the result of a plain function, which synchronous code can still call."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
