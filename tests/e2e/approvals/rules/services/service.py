"""The write routes of the `files` and `notification-policy` examples, without storage."""

import os
from collections.abc import Iterator
from typing import Annotated, Any

import psycopg
import uvicorn
from fastapi import Depends, FastAPI
from ringfence.guard import Guard, Write
from ringfence.guard.fastapi import guarded, install

guard = Guard(os.environ["DATABASE_URL"], tenant=os.environ["TENANT"])
app = FastAPI(lifespan=guard.lifespan)
install(app)


def connect() -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        yield connection


Db = Annotated[psycopg.Connection[Any], Depends(connect)]


@app.put("/v1/files/{site}/{stage}/{name}")
@guarded(guard, "file/{site}/{stage}/{name}", "write", previews=True)
def put(site: str, stage: str, name: str, body: dict[str, Any], db: Db, write: Write) -> dict[str, int]:
    return {"version": write.next_version(None)}


@app.put("/v1/notification-policies/{id}")
@guarded(guard, "notification-policy/{id}", "create", previews=True)
def create(id: str, body: dict[str, Any], db: Db, write: Write) -> dict[str, int]:
    return {"version": write.next_version(None)}


@app.delete("/v1/notification-policies/{id}")
@guarded(guard, "notification-policy/{id}", "delete", previews=True)
def delete(id: str, db: Db, write: Write) -> dict[str, int]:
    return {"version": write.next_version(1)}


uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
