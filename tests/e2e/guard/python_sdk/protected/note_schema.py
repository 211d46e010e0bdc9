"""A GraphQL schema whose resolvers know nothing of the guard. As a program, it is served by Django."""

import json
import sys
import types
from collections.abc import Callable
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import strawberry
from ringfence.guard import Guard
from ringfence.guard.graphql import graphql

from .support import agent_of

Transaction = Callable[[], AbstractContextManager[Callable[[str], Any]]]
"""Yields a function that runs a statement, and commits unless the block fails."""

OPERATIONS = graphql(
    {
        "edit": {"action": "edit", "resource": lambda args: f"note/{args['id']}"},
        "atomicEdit": {"action": "edit", "atomic": True},
        "reviewedEdit": {"action": "edit", "summary": True},
        "login": {"unguarded": True},
    }
)


@strawberry.type
class Result:
    text: str
    api_key: str = "secret"

    @strawberry.field
    def broken(self) -> str | None:
        raise ValueError("after the commit")


def schema_on(transaction: Transaction, wrap: Callable[[Any], Any] | None = None) -> strawberry.Schema:
    def edit(id: int, fails: bool = False, password: str = "") -> Result:
        with transaction() as run:
            [(text,)] = run(f"UPDATE notes SET text = text || '!' WHERE id = {id} RETURNING text")
            if fails:
                raise ValueError("before the commit")
        return Result(text=text)

    def note(id: int) -> str:
        with transaction() as run:
            return str(next(iter(run(f"SELECT text FROM notes WHERE id = {id}")))[0])

    def root(name: str, **resolvers: Any) -> Any:
        fields = {key: strawberry.field(wrap(each) if wrap else each) for key, each in resolvers.items()}
        return strawberry.type(type(name, (), fields))

    edits = dict.fromkeys(["edit", "atomic_edit", "reviewed_edit", "login", "unlisted"], edit)
    return strawberry.Schema(root("Query", note=note, edit=edit), root("Mutation", **edits))


def serve_with_django(port: str, dsn: str, jwks: str, view_name: str) -> None:
    import uvicorn
    from asgiref.sync import sync_to_async
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.db import connection, transaction
    from django.urls import path
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(dsn)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    middleware = ["ringfence.guard.django.LookupMiddleware"]
    settings.configure(
        DATABASES={"default": database}, MIDDLEWARE=middleware, ROOT_URLCONF="urls", ALLOWED_HOSTS=["*"]
    )
    app = get_asgi_application()

    from ringfence.guard import django as on_django
    from strawberry.django import views

    is_async = view_name == "AsyncGraphQLView"

    @contextmanager
    def statements() -> Any:
        """The resolvers of the async view use autocommit."""
        with nullcontext() if is_async else transaction.atomic(), connection.cursor() as cursor:
            yield cursor.execute

    guard = Guard(dsn, jwks=json.loads(jwks), agent=agent_of)
    view = getattr(views, view_name).as_view(
        schema=schema_on(statements, sync_to_async if is_async else None)
    )
    patterns = [
        path("graphql", on_django.endpoint(guard, view, OPERATIONS, prefix="note")),
        on_django.discovery,
    ]
    sys.modules["urls"] = urls = types.ModuleType("urls")
    vars(urls)["urlpatterns"] = patterns
    on_django.start()
    uvicorn.run(app, port=int(port), lifespan="off", log_level="warning")


if __name__ == "__main__":
    serve_with_django(*sys.argv[1:])
