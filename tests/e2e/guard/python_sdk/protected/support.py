"""The protected tables, and an agent that writes to them."""

import contextvars
import json
import uuid
from collections.abc import Callable
from typing import Any

import psycopg
from ringfence.guard import Guard, Request, Response, Route, Write
from ringfence.testing import LocalGrants
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

SCHEMA = """
    CREATE TABLE notes (id serial PRIMARY KEY, text text NOT NULL DEFAULT 'old', version int DEFAULT 1,
        parent int REFERENCES notes ON DELETE CASCADE);
    CREATE TABLE comments (id serial PRIMARY KEY, note_id int REFERENCES notes ON DELETE CASCADE, text text);
    SELECT ringfence.protect('notes', 'note/{id}');
    SELECT ringfence.protect('comments', 'note/{note_id}')"""


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"

    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]


def agent_of(request: Any) -> str | None:
    user = request.headers.get("authorization", "")
    return user if user.startswith("bot") else None


def result(response: Response) -> tuple[int, str]:
    return response.status, response.headers.get("ringfence-outcome") or json.loads(response.body)["error"]


class Row:
    """A new note. `sql` runs as a person, and `write` as an agent."""

    def __init__(self, guard: Guard, grants: LocalGrants, person: psycopg.Connection[Any], db: Any) -> None:
        self._guard, self._grants, self._person, self._db = guard, grants, person, db
        [(self.id,)] = person.execute("INSERT INTO notes DEFAULT VALUES RETURNING id")
        self.resource, self.path = f"note/{self.id}", f"/notes/{self.id}"

    def sql(self, query: str) -> Any:
        # A test can call this from a handler, whose context a person does not share.
        cursor = contextvars.Context().run(self._person.execute, query.format(id=self.id))
        return (cursor.fetchone() or [None])[0] if cursor.description else None

    @property
    def text(self) -> Any:
        return self.sql("SELECT text FROM notes WHERE id = {id}")

    @property
    def etag(self) -> str:
        return '"{}"'.format(self.sql("SELECT ringfence.version('note/{id}')"))

    def headers(self, *scopes: str, versioned: bool = True) -> dict[str, str]:
        grant = self._grants.issue(*scopes or [self.resource])
        headers = {"Authorization": "bot", "Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4())}
        return headers | ({"If-Match": self.etag} if versioned else {})

    def request(self, headers: dict[str, str]) -> Request:
        return Request("PUT", self.path, headers, {"id": self.id}, account=headers["Authorization"])

    def write(
        self,
        headers: dict[str, str],
        handler: str | Callable[[Write], Any] = "UPDATE notes SET text = 'agent' WHERE id = {id}",
        resource: str = "note/{id}",
        db: Any = None,
        **options: Any,
    ) -> Response:
        def run(write: Write) -> Any:
            if callable(handler):
                return handler(write)
            return write.db.execute(handler.format(id=self.id)).rowcount

        # Most tests are about versions. Those of positions pass `protected` themselves, or `positions`.
        usual: dict[str, Any] = {} if "protected" in options else {"protected": True, "positions": False}
        # All tests share the route, which a second commit would otherwise close.
        usual["atomic"] = False
        route = Route(resource, "edit", **usual | options)
        return self._guard.execute(db or self._db, route, self.request(headers), run)
