"""The application and the reads that the FastAPI services share."""

import inspect
from collections.abc import Callable
from typing import Annotated, Any

import _orders
from _orders import IS_GUARDED, RESOURCE, if_guarded
from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse
from ringfence.guard import Guard
from ringfence.guard.fastapi import etag, guarded, install


def agent(request: Request) -> str | None:
    return _orders.agent(request)


guard = Guard(_orders.DATABASE_URL, jwks=_orders.JWKS, agent=agent)
# On a session, `inner_route` commits twice.
shared = if_guarded(guarded(guard, RESOURCE, "edit", protected=True, positions=False, atomic=False))
checked = if_guarded(guarded(guard, RESOURCE, "edit", protected=True, positions=True))
app = FastAPI(lifespan=guard.lifespan if IS_GUARDED else None)
if IS_GUARDED:
    install(app)


@app.get("/orders/{id}")
@if_guarded(etag(guard, RESOURCE, direct=True))
def read(id: int) -> dict[str, str]:
    return {}


@app.get("/slugs/{slug}")
@if_guarded(etag(guard, None, direct=True))
def read_by_slug(slug: str) -> JSONResponse:
    return JSONResponse({}, headers=_orders.naming_headers(slug))


@app.api_route("/orders/{id}/seen", methods=["GET", "POST"])
def seen(id: int) -> JSONResponse:
    return JSONResponse({"text": _orders.seen.get(id)}, 200 if id in _orders.seen else 404)


def controller(cls: Any) -> Any:
    """Make the instance a dependency of the class's routes, as the libraries for class-based views do."""
    for path, method in cls.routes.items():
        instance, *rest = inspect.signature(method).parameters.values()
        parameters = [
            instance.replace(default=Depends(cls)),
            *(it.replace(kind=it.KEYWORD_ONLY) for it in rest),
        ]
        method.__signature__ = inspect.signature(method).replace(parameters=parameters)
        app.patch(path)(method)
    return cls


def add_copy_routes(copy: Callable[..., JSONResponse]) -> None:
    for path, is_stored in (("/copies/{id}", False), ("/stored-copies/{id}", True)):
        declare = guarded(guard, "copy/{id}", "copy", protected=True, store_response=is_stored)
        app.patch(path)(if_guarded(declare)(copy))


def add_indirect_routes(connect: Callable[..., Any], edit_on: Callable[[int, Any], JSONResponse]) -> None:
    """Add the habits that differ in how the handler gets its connection."""
    through = if_guarded(guarded(guard, RESOURCE, "edit", database=connect, protected=True, positions=False))

    class Orders:
        def __init__(self, db: Annotated[Any, Depends(connect)]) -> None:
            self.db = db

    @controller
    class Controller(Orders):
        @through
        def edit(self, id: int) -> JSONResponse:
            return edit_on(id, self.db)

        routes: Any = {"/orders/{id}/controller_method": edit}  # noqa: RUF012

    @app.patch("/orders/{id}/service_object")
    @through
    def service_object(id: int, orders: Annotated[Orders, Depends()]) -> JSONResponse:
        return edit_on(id, orders.db)

    @app.patch("/orders/{id}/blocking_in_async")
    @shared
    async def blocking_in_async(id: int, request: Request, db: Any = Depends(connect)) -> JSONResponse:  # noqa: B008
        await request.body()
        return edit_on(id, db)
