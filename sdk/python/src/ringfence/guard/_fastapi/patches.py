"""Every change that the guard makes to FastAPI outside the application that `install` gets."""

import functools
from collections.abc import Awaitable, Callable
from typing import Any

import fastapi
from fastapi.dependencies import utils
from fastapi.dependencies.models import Dependant
from starlette.types import Scope

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.overrides import require_names
from .._web.screening import SCREENING
from .database import DATABASE
from .exchange import Exchange
from .operation import Call, Operation
from .routing import View, marker_of, route_of

Solve = Callable[[Callable[..., object]], Awaitable[dict[str, Any] | None]]
"""Returns the arguments for a function, or `None` if the request lacks their inputs."""
Hook = Callable[[fastapi.Request, Solve], Awaitable[None]]

_HOOK = "ringfence.after_dependencies"
# The key among a handler's arguments for the function that serves an agent's write in its place.
_SERVE = "ringfence.serve"
# The key for the function that takes the handler's call for a person.
_SURROUND = "ringfence.surround"


def after_dependencies(scope: Scope, hook: Hook) -> None:
    """Call `hook` between the dependencies of the request's path operation and its function."""
    wrap_dependencies()
    scope[_HOOK] = hook


@functools.cache
def wrap_dependencies() -> None:
    """The guard shares the request's cache of dependencies, so that the caller is authenticated only once."""
    require_names("FastAPI", fastapi.routing, "solve_dependencies", "run_endpoint_function")
    require_names("FastAPI", utils, "SolvedDependency", "get_dependant")
    names = vars(fastapi.routing)
    plain_solve, plain_run = names["solve_dependencies"], names["run_endpoint_function"]

    async def solve_dependencies(*, request: Any, **options: object) -> object:
        solved = await plain_solve(request=request, **options)
        if request is None or solved.errors:
            return solved

        async def solve_more(dependant: Dependant, **shared: object) -> Any:
            replaced = {"dependant": dependant, "dependency_cache": solved.dependency_cache, **shared}
            return await plain_solve(request=request, **(options | replaced))

        async def solve(function: Callable[..., object]) -> dict[str, Any] | None:
            result = await solve_more(_dependant_of(function, tuple(request.path_params)))
            return None if result.errors else result.values

        if hook := request.scope.pop(_HOOK, None):
            await hook(request, solve)
        if not (operation := _operation_of(request)):
            return solved
        if operation.declared.is_person(request.scope[SCREENING].account, request.headers):
            solved.values[_SURROUND] = functools.partial(
                operation.serve_person, Exchange(request, solved.response), solved.values
            )
        else:
            await _divert(request, operation, solved, solve_more)
        return solved

    async def run_endpoint_function(*, dependant: Any, values: dict[str, Any], **options: Any) -> object:
        if serve := values.pop(_SERVE, None):
            return await serve(dependant.call, options["is_coroutine"])
        surround = values.pop(_SURROUND, None)
        run = functools.partial(plain_run, dependant=dependant, values=values, **options)
        return await (surround(run) if surround else run())

    log.debug("wrapping FastAPI's path operations to check the writes of agents")
    names.update(solve_dependencies=solve_dependencies, run_endpoint_function=run_endpoint_function)


def _operation_of(request: Any) -> Operation | None:
    """Return the operation of a route of `guard_router`, unless it is not guarded."""
    method, marker = request.scope.get("method"), marker_of(route_of(request.scope))
    if not marker or not any(method in view.operations for view in marker.views.values()):
        return None

    if not (screening := request.scope.get(SCREENING)):
        raise ConfigurationError(
            "the guard does not see the application that includes this router; call `install(app)`"
        )
    if not isinstance(screening.view, View) or not (operation := screening.view.operations.get(method)):
        return None  # The screening has refused agents.
    return operation


async def _divert(request: Any, operation: Operation, solved: Any, solve_more: Callable[..., Any]) -> None:
    """Open the session, which a person's handler may not need, and take the place of the handler."""
    opened = await solve_more(
        Dependant(dependencies=[operation.database]),
        response=solved.response,
        background_tasks=solved.background_tasks,
    )
    solved.errors.extend(opened.errors)
    solved.background_tasks = opened.background_tasks

    async def serve(handler: Callable[..., Any], is_async: bool) -> object:
        exchange, account = Exchange(request, solved.response), request.scope[SCREENING].account
        call = Call(
            exchange, opened.values[DATABASE], account, solved.values, lambda _: handler(**solved.values)
        )
        return await operation.serve(call, is_async)

    solved.values[_SERVE] = serve


@functools.lru_cache(1024)
def _dependant_of(function: Callable[..., object], path_params: tuple[str, ...]) -> Dependant:
    return utils.get_dependant(path="".join(f"/{{{name}}}" for name in path_params), call=function)
