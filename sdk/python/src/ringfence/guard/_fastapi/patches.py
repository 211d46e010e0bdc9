"""Every change that the guard makes to FastAPI outside the application that `install` gets."""

import functools
from collections.abc import Awaitable, Callable
from typing import Any

import fastapi
from fastapi.dependencies import utils
from fastapi.dependencies.models import Dependant
from starlette.types import Scope

from ..._common.log import guard_log as log
from .._common.overrides import require_names

Solve = Callable[[Callable[..., object]], Awaitable[dict[str, Any] | None]]
"""Returns the arguments for a function, or `None` if the request lacks their inputs."""
Hook = Callable[[fastapi.Request, Solve], Awaitable[None]]

_HOOK = "ringfence.after_dependencies"


def after_dependencies(scope: Scope, hook: Hook) -> None:
    """Call `hook` between the dependencies of the request's path operation and its function."""
    wrap_dependencies()
    scope[_HOOK] = hook


@functools.cache
def wrap_dependencies() -> None:
    """The hook shares the request's cache of dependencies, so that the caller is authenticated only once."""
    require_names("FastAPI", fastapi.routing, "solve_dependencies")
    require_names("FastAPI", utils, "SolvedDependency", "get_dependant")
    plain: Callable[..., Awaitable[utils.SolvedDependency]] = vars(fastapi.routing)["solve_dependencies"]

    async def solve_dependencies(*, request: fastapi.Request | None, **options: object) -> object:
        solved = await plain(request=request, **options)
        if request is None or solved.errors or not (hook := request.scope.pop(_HOOK, None)):
            return solved

        async def solve(function: Callable[..., object]) -> dict[str, Any] | None:
            dependant = _dependant_of(function, tuple(request.path_params))
            replaced = {"dependant": dependant, "dependency_cache": solved.dependency_cache}
            result = await plain(request=request, **(options | replaced))
            return None if result.errors else result.values

        await hook(request, solve)
        return solved

    log.debug("wrapping FastAPI's dependencies to check the writes to undeclared routes")
    vars(fastapi.routing)["solve_dependencies"] = solve_dependencies


@functools.lru_cache(1024)
def _dependant_of(function: Callable[..., object], path_params: tuple[str, ...]) -> Dependant:
    return utils.get_dependant(path="".join(f"/{{{name}}}" for name in path_params), call=function)
