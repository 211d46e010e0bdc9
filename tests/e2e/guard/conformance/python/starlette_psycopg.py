"""Starlette with a psycopg pool. Middleware reads the version."""

from typing import Any

import _notes
from psycopg_pool import ConnectionPool
from ringfence.guard import Guard, Write
from ringfence.guard.starlette import guarded, install
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware, RequestResponseEndpoint
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

guard = Guard(_notes.DATABASE_URL, jwks=_notes.JWKS)
pool = ConnectionPool(_notes.DATABASE_URL, max_size=40, open=True)


def read(id: str) -> Any:
    with pool.connection() as db:
        return (db.execute(_notes.READ, [id]).fetchone() or [None])[0]


async def load(request: Request, call_next: RequestResponseEndpoint) -> Response:
    if request.url.path.startswith("/v1/notes/"):
        request.state.version = await run_in_threadpool(read, request.url.path.split("/")[3])
    return await call_next(request)


def save(request: Request, write: Write) -> Response:
    id, text, fault = request.path_params["id"], write.command["text"], write.command.get("fault")
    write.db.execute(_notes.STORE, [id, write.next_version(request.state.version), text])
    _notes.edit(_notes.psycopg_handle(write.db), id, fault)
    if fault == "stream":
        return StreamingResponse(_notes.chunks(), media_type="application/json")
    status = 409 if fault == "status" else _notes.status_for(write)
    return JSONResponse({"text": text}, status, _notes.location(id))


@guarded(guard, "note/{id}", "charge", database=pool.connection, versioned=False, effect=_notes.CHARGE)
def charge(request: Request, write: Write) -> Response:
    return JSONResponse(
        _notes.charge(write.claim(), request.path_params["id"], write.command["reference"]), 201
    )


put = guarded(guard, "note/{id}", "edit", database=pool.connection, previews=True, command_headers=["X-Mode"])
submit = guarded(guard, "note/{id}", "edit", database=pool.connection, form=True)
routes = [
    Route("/v1/notes/{id}", lambda request: JSONResponse(*_notes.show(request.path_params["id"]))),
    Route("/v1/notes/{id}", put(save), methods=["PUT"]),
    Route("/v1/notes/{id}/form", submit(save), methods=["POST"]),
    Route("/v1/notes/{id}/charges", lambda request: JSONResponse(_notes.charges(request.path_params["id"]))),
    Route("/v1/notes/{id}/charges", charge, methods=["POST"]),
]
app = Starlette(
    routes=routes, middleware=[Middleware(BaseHTTPMiddleware, dispatch=load)], lifespan=guard.lifespan
)
install(app)
_notes.serve(app)
