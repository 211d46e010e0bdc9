"""Calls the guard's `agent`, which in FastAPI can be a dependency."""

import functools
import inspect
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Annotated, Any

import fastapi
from fastapi.routing import APIRoute
from starlette.types import Scope

from .._asgi import app as asgi
from .._asgi import screening as asgi_screening
from .._database.tags import tag_cleanup
from .._route.headers import stop_watching
from .._route.sharing import account_from
from .._web.screening import Screening
from .._web.startup import Endpoint
from . import patches as fastapi_patches


async def _end_of_inputs(request: fastapi.Request) -> None:
    stop_watching(request.headers)


_AfterInputs = Annotated[None, fastapi.Depends(_end_of_inputs)]


def account_dependency(endpoint: Endpoint, agent: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `agent` in a function of this package, whose inputs are left out of the command."""

    async def from_request(_: _AfterInputs, request: fastapi.Request) -> str | None:
        return await asgi.account_of(endpoint, request)

    async def from_dependency(
        _: _AfterInputs, result: Annotated[object, fastapi.Depends(agent)]
    ) -> str | None:
        return account_from(result)

    # FastAPI would fill in the parameter of `lambda request: …` from the query string.
    parameters = inspect.signature(agent).parameters.values()
    untyped = (inspect.Parameter.empty, Any, "Any")
    is_plain = any(each.annotation in untyped and each.default is each.empty for each in parameters)
    return from_request if is_plain else from_dependency


@functools.lru_cache(256)
def _taking_account(endpoint: Endpoint) -> Callable[..., None]:
    """Return a function whose parameter FastAPI fills with the caller's account."""
    assert endpoint.guard._agent
    dependency = account_dependency(endpoint, endpoint.guard._agent)

    def take(account: Annotated[str | None, fastapi.Depends(dependency)]) -> None:
        pass

    return take


def screen_after_dependencies(scope: Scope, screening: Screening) -> None:
    async def screen(request: fastapi.Request, solve: fastapi_patches.Solve) -> None:
        async def account_of(endpoint: Endpoint) -> str | None:
            arguments = await solve(_taking_account(endpoint))
            return arguments["account"] if arguments else None

        # The dependencies end after the response and its background tasks, and may then commit.
        if stack := request.scope.get("fastapi_inner_astack"):
            stack.callback(tag_cleanup)
        await asgi_screening.ask(screening, request, account_of)
        if screening.rejection:
            # A mounted application may not handle a `Rejection`, so the middleware replaces this response.
            raise fastapi.HTTPException(403)

    fastapi_patches.after_dependencies(scope, screen)


async def lookup_account(endpoint: Endpoint, request: fastapi.Request) -> str | None:
    """Run `agent` and its dependencies in a route of their own, because a lookup reaches no route."""
    assert endpoint.guard._agent
    dependency = account_dependency(endpoint, endpoint.guard._agent)
    found: str | None = None

    async def capture(account: Annotated[str | None, fastapi.Depends(dependency)]) -> None:
        nonlocal found
        found = account

    async def discard(_message: object) -> None:
        pass

    route = APIRoute("/", capture, dependency_overrides_provider=request.app)
    async with AsyncExitStack() as stack:
        await route.app({**request.scope, "fastapi_middleware_astack": stack}, request.receive, discard)
    return found
