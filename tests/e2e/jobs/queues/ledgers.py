"""A guarded service without versions or business keys, so that only leases and keys protect its data."""

import os

import uvicorn
from psycopg_pool import ConnectionPool
from ringfence.guard import Guard, Write
from ringfence.guard.starlette import guarded, install
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

guard = Guard(os.environ["DATABASE_URL"])
pool = ConnectionPool(os.environ["DATABASE_URL"], max_size=10, open=True)
with pool.connection() as setup:
    setup.execute("CREATE TABLE ledgers (id text PRIMARY KEY, jobs text[]); CREATE TABLE tickets (job text)")
    setup.execute("CREATE TABLE effects (id serial, job text, kind text, text text)")


def read(request: Request) -> Response:
    with pool.connection() as db:
        row = db.execute("SELECT jobs FROM ledgers WHERE id = %s", [request.path_params["id"]]).fetchone()
    return JSONResponse(row[0] if row else [])


@guarded(guard, "ledger/{id}", "replace", database=pool.connection, versioned=False)
def replace(request: Request, write: Write) -> Response:
    upsert = "INSERT INTO ledgers VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET jobs = excluded.jobs"
    write.db.execute(upsert, [request.path_params["id"], write.command["jobs"]])
    return JSONResponse({})


@guarded(guard, "ledger/{id}", "report", database=pool.connection, versioned=False)
def report(request: Request, write: Write) -> Response:
    write.db.execute("INSERT INTO tickets VALUES (%s)", [write.command["job"]])
    return JSONResponse({}, 201)


@guarded(guard, "ledger/{id}", "record", database=pool.connection, versioned=False)
def record(request: Request, write: Write) -> Response:
    insert = "INSERT INTO effects (job, kind, text) VALUES (%(job)s, %(kind)s, %(text)s) RETURNING id"
    return JSONResponse({"id": write.db.execute(insert, write.command).fetchone()[0]}, 201)


routes = [
    Route("/ledgers/{id}", read),
    Route("/ledgers/{id}", replace, methods=["PUT"]),
    Route("/ledgers/{id}/tickets", report, methods=["POST"]),
    Route("/ledgers/{id}/effects", record, methods=["POST"]),
]
app = Starlette(routes=routes, lifespan=guard.lifespan)
install(app)
uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
