"""The FastAPI service of sdk_guard.py: one update, with the guard and with an idempotency record."""

import hashlib
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Response
from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool
from pydantic import BaseModel
from ringfence.guard import Guard, Write
from ringfence.guard.fastapi import guarded, install

UPDATE = "UPDATE items SET version = version + 1, title = %s WHERE id = %s RETURNING version - 1"
INSERT_RECORD = "INSERT INTO records VALUES ('orchestrator:planner', %s, %s, 200, '[]', %s)"

pool = AsyncConnectionPool(os.environ["DATABASE_URL"], min_size=int(os.environ["CONNECTIONS"]), open=False)
guard = Guard(os.environ["DATABASE_URL"], jwks=json.loads(os.environ["JWKS"]))


class Item(BaseModel):
    title: str


async def connect() -> AsyncIterator[AsyncConnection]:
    async with pool.connection() as connection:
        yield connection


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with pool, guard.lifespan():
        await pool.wait()
        yield


Connection = Annotated[AsyncConnection, Depends(connect)]
app = FastAPI(lifespan=lifespan)
install(app)


async def update(db: AsyncConnection, id: int, item: Item) -> int:
    """Return the version that the update replaced."""
    [(version,)] = await (await db.execute(UPDATE, [item.title, id])).fetchall()
    return int(version)


@app.put("/baseline/{id}")
async def with_record(
    id: int,
    item: Item,
    db: Connection,
    response: Response,
    idempotency_key: Annotated[str, Header()],
    if_match: Annotated[str, Header()],
) -> Item:
    body = item.model_dump_json().encode()
    async with db.transaction():
        await db.execute(INSERT_RECORD, [idempotency_key, hashlib.sha256(body).hexdigest(), body])
        version = await update(db, id, item)
        if if_match != f'"{version}"':
            raise HTTPException(412)
    response.headers["etag"] = f'"{version + 1}"'
    return item


@app.put("/guarded/{id}")
@guarded(guard, "item/{id}", "update")
async def with_guard(id: int, item: Item, db: Connection, write: Write) -> Item:
    write.next_version(await update(db, id, item))
    return item


@app.put("/protected/{id}")
@guarded(guard, "item/{id}", "update", protected=True)
async def with_protected_table(id: int, item: Item, db: Connection) -> Item:
    await update(db, id, item)
    return item
