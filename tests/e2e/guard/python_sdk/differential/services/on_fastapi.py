"""FastAPI with a synchronous session under `/sync`, and one on asyncpg under `/async`."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any

from _session import edit, show, url_for
from _shared import IS_GUARDED, RESOURCE, ask_cache, guard, if_guarded, serve, tenant_of
from fastapi import Depends, FastAPI, Request, Response
from ringfence.guard.fastapi import etag, guarded, install
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

engine, async_engine = create_engine(url_for("psycopg")), create_async_engine(url_for("asyncpg"))
app = FastAPI(lifespan=guard.lifespan if IS_GUARDED else None)
shared = if_guarded(guarded(guard, RESOURCE, "edit", protected=True))


def open_session(request: Request) -> Iterator[Session]:
    with Session(engine, info={"tenant": tenant_of(request)}) as session:
        yield session


async def open_async_session(request: Request) -> AsyncIterator[AsyncSession]:
    async with AsyncSession(async_engine, info={"tenant": tenant_of(request)}) as session:
        yield session


Db = Annotated[Session, Depends(open_session)]
AsyncDb = Annotated[AsyncSession, Depends(open_async_session)]


@app.get("/{style}/{id}")
@if_guarded(etag(guard, RESOURCE))
def read(id: int, db: Db) -> Response:
    return Response(status_code=show(db, id))


@app.put("/sync/{id}")
@shared
def put(id: int, body: dict[str, Any], db: Db) -> Response:
    return Response(status_code=edit(db, id, body, lambda: ask_cache().result()))


@app.put("/async/{id}")
@shared
async def put_async(id: int, body: dict[str, Any], db: AsyncDb) -> Response:
    status = await db.run_sync(edit, id, body, lambda: await_only(asyncio.wrap_future(ask_cache())))
    return Response(status_code=status)


if_guarded(install)(app)
serve(app)
