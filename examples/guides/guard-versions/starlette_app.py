"""A guarded Starlette service that writes to the table of `models.py` without an ORM."""

from psycopg_pool import ConnectionPool
from ringfence.guard import Guard, Write
from ringfence.guard.starlette import guarded, install
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

DATABASE_URL = "postgresql:///notes"
STORE = """INSERT INTO notes (id, version, text) VALUES (%s, %s, %s)
    ON CONFLICT (id) DO UPDATE SET version = excluded.version, text = excluded.text"""
pool = ConnectionPool(DATABASE_URL, open=True)
guard = Guard(DATABASE_URL)


@guarded(guard, "note/{id}", "edit", database=pool.connection)
def edit(request: Request, write: Write) -> JSONResponse:
    id, text = request.path_params["id"], write.command["text"]
    row = write.db.execute("SELECT version FROM notes WHERE id = %s", [id]).fetchone()
    write.db.execute(STORE, [id, write.next_version(row and row[0]), text])
    return JSONResponse({"text": text})


app = Starlette(routes=[Route("/v1/notes/{id}", edit, methods=["PUT"])], lifespan=guard.lifespan)
install(app)
