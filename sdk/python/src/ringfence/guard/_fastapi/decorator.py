"""Wraps the function of a path operation for `guarded`."""

import functools
import inspect
import re
from typing import Any

from fastapi.dependencies.utils import get_dependant

from ...errors import ConfigurationError
from .._asgi import app as asgi
from .._common.dual_function import DualFunction, is_in_event_loop
from .._common.messages import Request
from .._common.rejection import Json
from .._guard import Guard
from .._route.route import Route, placeholders
from .._web.startup import Endpoint
from .._write.inner_routes import OpenWrite
from .._write.write import Write
from .accounts import account_dependency
from .database import DATABASE, find_database, parameter_for
from .exchange import Exchange, open_exchange
from .inputs import body_among, is_awaited, is_stream, signature_of
from .operation import Call, Handler, Operation
from .pydantic import to_command

_EXCHANGE = "ringfence_exchange"
_ACCOUNT = "ringfence_account"


class Decorated:
    """A guarded handler. `database` is the dependency that opens its session, if no parameter has that."""

    def __init__(self, guard: Guard, route: Route, handler: Handler, database: Any) -> None:
        if is_stream(handler):
            raise ConfigurationError(
                f"{handler.__name__} streams a response that cannot be stored; return a complete body"
            )
        self.declared = Endpoint(guard, route, handler)
        self._operation = Operation(self.declared)
        self._database = database
        self._is_async = is_awaited(handler)
        self._own_signature = signature_of(handler)
        self._write_name = _write_parameter(self.declared, self._own_signature)
        self._function = handler

    def signature(self) -> inspect.Signature:
        """Return the handler's signature with the guard's dependencies."""
        own = [each for name, each in self._own_signature.parameters.items() if name != self._write_name]
        # A method's instance stays first, where Python binds it and a class-based controller injects it.
        instance = [own.pop(0)] if own and own[0].name == "self" else []

        # The exchange notes the request's arrival, so it comes before the dependencies that read rows.
        parameters = [
            parameter_for(_EXCHANGE, open_exchange),
            *(it.replace(kind=it.KEYWORD_ONLY) for it in own),
        ]
        if self._database:
            parameters.append(parameter_for(DATABASE, self._database))
        if agent := self.declared.guard._agent:
            # This comes last, after the dependencies that authenticate the request.
            parameters.append(parameter_for(_ACCOUNT, account_dependency(self.declared, agent)))
        return self._own_signature.replace(parameters=[*instance, *parameters])

    def as_function(self) -> Handler:
        """Return a function that FastAPI calls with its dependencies, and that other code can call too."""

        def endpoint(*args: Any, **arguments: Any) -> Any:
            if _EXCHANGE not in arguments:
                return self._call(args, arguments)
            # A plain decorator calls this in a thread, and must surround the whole work.
            return (self._serve if is_in_event_loop() else self._serve_in_thread)(args, arguments)

        async def async_endpoint(*args: Any, **arguments: Any) -> Any:
            return await endpoint(*args, **arguments)

        function: Handler = async_endpoint if self._is_async else DualFunction(endpoint)
        functools.update_wrapper(function, self.declared.handler)
        vars(function)["__signature__"] = self.signature()
        self.declared.attach(function)
        self._function = function
        return function

    async def _serve(self, args: tuple[Any, ...], arguments: Json) -> Any:
        exchange: Exchange = arguments.pop(_EXCHANGE)
        if call := self._agents_call(exchange, args, arguments):
            return await self._operation.serve(call, self._is_async)

        run = functools.partial(self.declared.handler, *args, **arguments)
        start = run if self._is_async else functools.partial(exchange.call_in_thread, run)
        if asgi.is_plain_read(self.declared, exchange.request):
            return await start()
        return await self._operation.serve_person(exchange, arguments, start)

    def _serve_in_thread(self, args: tuple[Any, ...], arguments: Json) -> Any:
        exchange: Exchange = arguments.pop(_EXCHANGE)
        if call := self._agents_call(exchange, args, arguments):
            return self._operation.serve_in_thread(call)

        run = functools.partial(self.declared.handler, *args, **arguments)
        if asgi.is_plain_read(self.declared, exchange.request):
            return run()
        return self._operation.serve_person_in_thread(exchange, arguments, run)

    def _agents_call(self, exchange: Exchange, args: tuple[Any, ...], arguments: Json) -> Call | None:
        """Take the guard's dependencies out of `arguments`. Return `None` if the request is not guarded."""
        named_db, account = arguments.pop(DATABASE, None), arguments.pop(_ACCOUNT, None)
        request = exchange.request
        if asgi.is_plain_read(self.declared, request) or self.declared.is_person(account, request.headers):
            return None

        def run(write: Write) -> Any:
            return self.declared.handler(*args, **arguments, **self._added(write))

        return Call(
            exchange, named_db if self._database else find_database(arguments), account, arguments, run
        )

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


def _write_parameter(endpoint: Endpoint, signature: inspect.Signature) -> str | None:
    name = next((name for name, each in signature.parameters.items() if each.annotation is Write), None)
    if endpoint.route.protected and name:
        raise ConfigurationError(
            f"{endpoint.handler.__name__} is `protected`, and gets no `Write`; remove `{name}`"
        )
    if not endpoint.route.protected and not name:
        raise ConfigurationError(f"{endpoint.handler.__name__} has no `Write` parameter; add `write: Write`")
    return name
