"""Starlette, whose middleware opens an async session on psycopg."""

import asyncio

from _session import edit, show, url_for
from _shared import IS_GUARDED, RESOURCE, ask_cache, guard, if_guarded, serve, tenant_of
from ringfence.guard.starlette import etag, guarded, install
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.util import await_only
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware, RequestResponseEndpoint
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

engine = create_async_engine(url_for("psycopg"))


async def open_session(request: Request, call_next: RequestResponseEndpoint) -> Response:
    async with AsyncSession(engine, info={"tenant": tenant_of(request)}) as request.state.db:
        return await call_next(request)


@if_guarded(etag(guard, RESOURCE))
@if_guarded(guarded(guard, RESOURCE, "edit", database=lambda r: r.state.db, protected=True))
async def item(request: Request) -> Response:
    db, id = request.state.db, request.path_params["id"]
    if request.method == "GET":
        return Response(status_code=await db.run_sync(show, id))

    body = await request.json()
    status = await db.run_sync(edit, id, body, lambda: await_only(asyncio.wrap_future(ask_cache())))
    return Response(status_code=status)


routes = [Route("/async/{id:int}", item, methods=["GET", "PUT"])]
app = Starlette(routes=routes, lifespan=guard.lifespan if IS_GUARDED else None)
app.add_middleware(BaseHTTPMiddleware, dispatch=open_session)
if_guarded(install)(app)
serve(app)
