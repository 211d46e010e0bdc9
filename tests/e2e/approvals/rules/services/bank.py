"""Protected routes with further actions and covered scopes. bank.mjs has the same ones."""

import os
from collections.abc import Iterator
from typing import Annotated, Any

import psycopg
import uvicorn
from fastapi import Depends, FastAPI
from pydantic import BaseModel
from ringfence.guard import Guard
from ringfence.guard.fastapi import guarded, install

TRANSFER = "UPDATE accounts SET cents = cents + CASE id WHEN %s THEN 1 ELSE -1 END * %s WHERE id IN (%s, %s)"

guard = Guard(os.environ["DATABASE_URL"], tenant=os.environ["TENANT"])
app = FastAPI(lifespan=guard.lifespan)
install(app)


def connect() -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        yield connection


Db = Annotated[psycopg.Connection[Any], Depends(connect)]


class Transfer(BaseModel):
    to: str
    cents: int


@app.post("/accounts/{id}/transfers")
@guarded(
    guard,
    "account/{id}",
    "transfer",
    protected=True,
    positions=False,
    versioned=False,
    further_actions=["large_transfer"],
    add_actions=lambda transfer: ["large_transfer"] if transfer["cents"] > 100 else [],
    covers=["account/{to}"],
)
def transfer(id: str, body: Transfer, db: Db) -> None:
    db.execute(TRANSFER, [body.to, body.cents, body.to, id])


@app.delete("/devices/{id}")
@guarded(guard, "device/{id}", "delete", protected=True, positions=False, versioned=False, covers=["port/**"])
def delete(id: str, db: Db) -> None:
    db.execute("DELETE FROM devices WHERE id = %s", [id])


@app.delete("/undeclared/{id}")
@guarded(guard, "device/{id}", "delete", protected=True, positions=False, versioned=False)
def delete_undeclared(id: str, db: Db) -> None:
    db.execute("DELETE FROM devices WHERE id = %s", [id])


@app.post("/sweeps/{id}")
@guarded(guard, "sweep/{id}", "sweep", protected=True, positions=False, creates=True)
def sweep(id: str, db: Db) -> None:
    for table, row in [("ports", "a"), ("ports", "b"), ("devices", "edge")]:
        db.execute(f"DELETE FROM {table} WHERE id = %s", [row])


@app.post("/accounts/{id}/credits")
@guarded(guard, "account/{id}", "credit", protected=True, positions=False, versioned=False)
def credit(id: str, db: Db) -> None:
    db.execute("UPDATE accounts SET cents = cents + 1 WHERE id = %s", [id])


@app.delete("/retired/{id}")
@guarded(guard, "device/{id}", "retire", protected=True, positions=False, versioned=False)
def retire(id: str, db: Db) -> None:
    db.execute("DELETE FROM devices WHERE id = %s", [id])


uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
