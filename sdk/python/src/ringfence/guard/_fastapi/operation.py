"""Serves an agent's write to a path operation."""

import copy
import dataclasses
from collections.abc import Callable, Coroutine
from typing import Any

import fastapi
from anyio import from_thread
from fastapi.concurrency import run_in_threadpool

from .._asgi import app as asgi
from .._common.messages import Request, Response, problem_response
from .._common.rejection import Json, Rejection
from .._database.coroutines import resolved, run_blocking
from .._database.drivers import discarding_later_work, is_scoped_session
from .._protection.positions import require_arrival
from .._route.headers import stop_watching
from .._route.route import Route
from .._web.people import counting_commits, serve_effect
from .._web.screening import SCREENING, require_screened
from .._web.startup import Endpoint
from .._write.write import Write
from .database import is_async_database
from .exchange import Exchange
from .inputs import Inputs, add_read_headers, read_request
from .routing import flatten

Handler = Callable[..., Any]


@dataclasses.dataclass
class Call:
    """One call of a handler. `run` takes the `Write`, and `arguments` has the values of the parameters."""

    exchange: Exchange
    db: Any
    account: str | None
    arguments: Json
    run: Callable[[Write], Any]

    async def respond(self, write: Write) -> Response:
        return await self.exchange.serialize(await resolved(self.run(write)))


class Operation:
    """`database` is FastAPI's description of the session's dependency, if the route does not include it."""

    def __init__(self, declared: Endpoint, database: Any = None) -> None:
        self.declared = declared
        self.database = database
        self._form_route = dataclasses.replace(declared.route, form=True)
        self._inputs: tuple[object, Inputs] | None = None

    async def serve(self, call: Call, is_async: bool) -> fastapi.Response:
        """`is_async` means that the handler must run in the event loop."""
        guard, (route, request), db = self.declared.guard, await self._read(call), call.db

        async def respond_in_thread(write: Write) -> Response:
            return await run_in_threadpool(_blocking(call.respond), write)

        if is_async_database(type(db)):
            respond = call.respond if is_async else respond_in_thread
            with discarding_later_work(db):
                return call.exchange.finish(await guard.execute_async(db, route, request, respond))

        if is_async and is_scoped_session(db):
            from .scoped_sessions import session_of

            try:
                db = await session_of(db)
            except Rejection as rejection:
                return call.exchange.finish(problem_response(rejection))

        # The guard's statements can wait for another request, so they must not block the event loop.
        run = (lambda write: from_thread.run(call.respond, write)) if is_async else _blocking(call.respond)
        return call.exchange.finish(await run_in_threadpool(self._execute, db, route, request, run))

    def serve_in_thread(self, call: Call) -> fastapi.Response:
        """Serve a write in the calling thread. Waiting for a second one could exhaust the pool."""
        route, request = from_thread.run(self._read, call)
        return call.exchange.finish(self._execute(call.db, route, request, _blocking(call.respond)))

    async def serve_person(self, exchange: Exchange, arguments: Json, run: Callable[[], Any]) -> Any:
        """`run` calls the handler, and returns an awaitable."""
        if not self.declared.route.effect:
            with counting_commits(self.declared, exchange.request.method):
                return await run()
        request = await self._read_for_person(exchange, arguments)
        result = await serve_effect(self.declared, request, run, exchange.serialize, is_async=True)
        return exchange.finish(result) if isinstance(result, Response) else result

    def serve_person_in_thread(self, exchange: Exchange, arguments: Json, run: Callable[[], Any]) -> Any:
        if not self.declared.route.effect:
            with counting_commits(self.declared, exchange.request.method):
                return run()
        request = from_thread.run(self._read_for_person, exchange, arguments)
        result = run_blocking(serve_effect(self.declared, request, run, exchange.serialize))
        return exchange.finish(result) if isinstance(result, Response) else result

    async def _read_for_person(self, exchange: Exchange, arguments: Json) -> Request:
        inputs = self._inputs_of(exchange.route.dependant)
        exchange.begin()
        return await read_request(
            exchange.request, inputs, arguments, inputs.takes_form or self.declared.route.form
        )

    def _execute(self, db: Any, route: Route, request: Request, run: Callable[[Write], Response]) -> Response:
        with discarding_later_work(db):
            return self.declared.guard.execute(db, route, request, run)

    async def _read(self, call: Call) -> tuple[Route, Request]:
        native, inputs = call.exchange.request, self._inputs_of(call.exchange.route.dependant)
        route = self._form_route if inputs.takes_form else self.declared.route
        stop_watching(native.headers)
        request = await read_request(native, inputs, call.arguments, route.form)
        request.account, request.declared.handler = call.account, self.declared.name
        request.declared.is_shared = asgi.is_shared(native.scope, flatten, route)
        add_read_headers(request.declared, inputs, call.exchange.read_headers)
        call.exchange.begin()
        require_screened(self.declared.guard, request, native.scope.get(SCREENING))
        require_arrival(route, request.headers, native.scope)
        return route, request

    def _inputs_of(self, dependant: Any) -> Inputs:
        # A function can serve several routes, each with its own dependencies.
        if not (known := self._inputs) or known[0] is not dependant:
            whole = copy.copy(dependant)
            whole.dependencies = [*dependant.dependencies, *filter(None, [self.database])]
            known = self._inputs = dependant, Inputs(whole)
        return known[1]


def _blocking(respond: Callable[[Write], Coroutine[Any, Any, Response]]) -> Callable[[Write], Response]:
    return lambda write: run_blocking(respond(write))
