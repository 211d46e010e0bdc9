"""A guarded service without a framework.

It creates the `Request` before it reads from the database, so that the guard can tell which reads may be out
of date.
"""

from collections.abc import Iterable
from http import HTTPStatus
from urllib.parse import parse_qs
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

import psycopg
from ringfence.guard import Guard, Request, Route, Write

DATABASE_URL = "postgresql:///notes"
LIKE = Route("note/{id}", "like", versioned=False)
guard = Guard(DATABASE_URL)


def like(write: Write) -> dict[str, bool]:
    write.db.execute("INSERT INTO likes VALUES (%s, %s)", [write.resource, write.principal])
    return {"liked": True}


def app(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    headers = {key[5:].replace("_", "-"): value for key, value in environ.items() if key.startswith("HTTP_")}
    request = Request(
        environ["REQUEST_METHOD"],
        environ["PATH_INFO"],
        headers | {"content-type": environ.get("CONTENT_TYPE", "")},
        params={"id": environ["PATH_INFO"].removeprefix("/likes/")},
        body=environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)),
        query=parse_qs(environ["QUERY_STRING"], keep_blank_values=True),
    )
    with psycopg.connect(DATABASE_URL) as db:
        response = guard.execute(db, LIKE, request, like)
    start_response(f"{response.status} {HTTPStatus(response.status).phrase}", list(response.headers.items()))
    return [response.body]


with psycopg.connect(DATABASE_URL) as setup:
    setup.execute("CREATE TABLE IF NOT EXISTS likes (note text, principal text)")
    guard.check(setup)
with guard:
    make_server("127.0.0.1", 8080, app).serve_forever()
