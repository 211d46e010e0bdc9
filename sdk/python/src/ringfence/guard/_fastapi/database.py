"""Finds the connection or session among the dependencies of a FastAPI path operation."""

import inspect
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import Annotated, Any, get_args, get_origin

import fastapi
from fastapi.concurrency import contextmanager_in_threadpool, run_in_threadpool
from fastapi.dependencies.utils import get_dependant
from starlette.types import Scope

from ...errors import ConfigurationError
from .._common.rejection import Json
from .._database.drivers import (
    SUPPORTED,
    is_scoped_session,
    is_supported,
    is_unsupported,
    unsupported,
    wrong_style,
)
from .._web.startup import Endpoint
from .inputs import dependants, is_awaited, signature_of
from .routing import View

# The parameter that the guard adds for the dependency that the owner has named.
DATABASE = "ringfence_database"


def parameter_for(name: str, dependency: Any) -> inspect.Parameter:
    # Only with the handler's own options, such as `scope`, does a dependency give the same session.
    depends = dependency if hasattr(dependency, "use_cache") else fastapi.Depends(dependency)
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, annotation=Annotated[Any, depends])


def database_dependant(dependency: Any, path: str) -> Any:
    """Return what FastAPI would make of a parameter `DATABASE` with this dependency."""

    def take() -> None:
        pass

    vars(take)["__signature__"] = inspect.Signature([parameter_for(DATABASE, dependency)])
    return get_dependant(path=path, call=take).dependencies[0]


def find_database(arguments: Json) -> Any:
    found = {id(value): value for value in arguments.values() if is_supported(type(value))}
    _require_one(len(found), map(type, arguments.values()))
    return found.popitem()[1]


def _require_one(count: int, kinds: Iterable[type]) -> None:
    if count == 1:
        return
    if count == 0 and (wrong := next(filter(is_unsupported, kinds), None)):
        raise unsupported(wrong)
    raise ConfigurationError(
        f"the handler has {count} database parameters; "
        f"give it exactly one dependency that supplies {SUPPORTED}, or if a service holds the session, "
        "name the dependency that opens it, as in `guarded(…, database=open_session)`"
    )


def is_async_database(kind: type) -> bool:
    return inspect.iscoroutinefunction(getattr(kind, "commit", None))


async def check(endpoint: Endpoint, route: Any, scope: Scope) -> None:
    """Run the dependency that supplies the database, if it needs no input, and check its value."""
    overrides = getattr(route.dependency_overrides_provider, "dependency_overrides", {})
    operations = route.endpoint.operations.values() if isinstance(route.endpoint, View) else ()
    dependencies = [*route.dependant.dependencies, *(each.database for each in operations)]
    named = next((each for each in dependencies if each.name == DATABASE), None)
    if named is None:
        return await _check_parameters(endpoint, route, scope, overrides)

    if _needs_no_input(named, overrides):
        async with AsyncExitStack() as stack:
            await _check_value(endpoint, await _Resolver(stack, fastapi.Request(scope)).solve(named))


async def _check_parameters(endpoint: Endpoint, route: Any, scope: Scope, overrides: dict[Any, Any]) -> None:
    parameters = signature_of(endpoint.handler).parameters
    tree = list(dependants(route.dependant))
    own = [
        each for each in route.dependant.dependencies if each.name and any(each is other for other in tree)
    ]
    kinds = {each.name: _class_of(parameters[each.name].annotation) for each in own}
    annotated = [each for each in own if (kind := kinds[each.name]) and is_supported(kind)]
    # Other dependencies may have effects, so only those that look like a database's are run.
    candidates = annotated or [each for each in own if not kinds[each.name] and _is_generator(each.call)]
    if not candidates and all(kinds.values()):
        _require_one(0, filter(None, kinds.values()))
    if not candidates or not all(_needs_no_input(each, overrides) for each in candidates):
        for kind in filter(None, (kinds[each.name] for each in annotated)):
            if is_async_database(kind) and not is_awaited(endpoint.handler):
                raise wrong_style(kind, is_async=True)
        return
    async with AsyncExitStack() as stack:
        resolver = _Resolver(stack, fastapi.Request(scope))
        values = {each.name: await resolver.solve(each) for each in candidates}
        unresolved = any(not kind for name, kind in kinds.items() if name not in values)
        if unresolved and not any(
            is_supported(type(each)) or is_unsupported(type(each)) for each in values.values()
        ):
            return
        await _check_value(endpoint, find_database(values))


async def _check_value(endpoint: Endpoint, db: Any) -> None:
    # `guard_router` also guards the handlers that never use the session, and those may be plain functions.
    if is_async_database(type(db)) and (is_awaited(endpoint.handler) or endpoint.asks_screening):
        return await endpoint.guard.check_async(db)

    if is_scoped_session(db) and is_awaited(endpoint.handler):
        from .scoped_sessions import isolate_thread_local

        isolate_thread_local(db)
    await run_in_threadpool(endpoint.guard.check, db)


def _class_of(annotation: Any) -> type | None:
    """Return the class that an annotation names, or `None` if it may stand for any class."""
    annotation = getattr(annotation, "__value__", annotation)
    if get_origin(annotation) is Annotated:
        return _class_of(get_args(annotation)[0])
    kind = get_origin(annotation) or annotation
    if not isinstance(kind, type) or kind.__module__ in ("inspect", "types", "typing") or kind is object:
        return None
    return None if getattr(kind, "_is_protocol", False) else kind


def _function(call: Any) -> Any:
    call = inspect.unwrap(call)
    return call if inspect.isroutine(call) or hasattr(call, "func") else type(call).__call__


def _is_generator(call: Any) -> bool:
    return inspect.isgeneratorfunction(_function(call)) or inspect.isasyncgenfunction(_function(call))


def _needs_no_input(dependant: Any, overrides: dict[Any, Any]) -> bool:
    return not any(
        each.call in overrides
        or getattr(each, "scope", None) == "lifespan"
        or each.path_params + each.query_params + each.header_params + each.cookie_params + each.body_params
        for each in dependants(dependant)
    )


class _Resolver:
    def __init__(self, stack: AsyncExitStack, request: fastapi.Request) -> None:
        self._stack = stack
        self._request = request
        self._values: dict[Callable[..., Any], Any] = {}

    async def solve(self, dependant: Any) -> Any:
        call = dependant.call
        if call not in self._values:
            arguments = {each.name: await self.solve(each) for each in dependant.dependencies}
            for name in filter(None, (dependant.request_param_name, dependant.http_connection_param_name)):
                arguments[name] = self._request
            self._values[call] = await self._call(call, arguments)
        return self._values[call]

    async def _call(self, call: Any, arguments: Json) -> Any:
        function = _function(call)
        if inspect.isasyncgenfunction(function):
            return await self._stack.enter_async_context(asynccontextmanager(call)(**arguments))
        if inspect.isgeneratorfunction(function):
            context = contextmanager_in_threadpool(contextmanager(call)(**arguments))
            return await self._stack.enter_async_context(context)
        if inspect.iscoroutinefunction(function):
            return await call(**arguments)
        return await run_in_threadpool(call, **arguments)
