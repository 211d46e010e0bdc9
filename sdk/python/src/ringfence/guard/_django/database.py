"""Writes through one of Django's database connections."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import psycopg
from django.db import connections, transaction

from ...errors import ConfigurationError
from .._database import pipeline, psycopg_patches
from .._database.commits import Commits
from .._database.confinement import Confinement
from .._database.coroutines import run_blocking
from .._database.database import Database, is_idle
from .._database.psycopg_patches import text_of
from .._database.statements import Statement, send_each
from . import patches as django_patches


def connection_of(alias: str) -> Any:
    if alias not in connections:
        raise ConfigurationError(f"the database {alias!r} is not in `DATABASES`; add it, or correct `using`")
    connection = connections[alias]
    if getattr(connection, "Database", None) is not psycopg:
        raise ConfigurationError(
            f"the database {alias!r} is not PostgreSQL on psycopg 3; "
            "install `psycopg`, and set its ENGINE to `django.db.backends.postgresql`"
        )
    return connection


class Django(Database):
    has_handler_savepoint = False

    def __init__(self, alias: str) -> None:
        super().__init__(connection_of(alias))
        self._expects_autocommit = not self.in_transaction()

    def in_transaction(self) -> bool:
        return bool(self.native.in_atomic_block or not self.native.settings_dict["AUTOCOMMIT"])

    def in_test_case(self) -> bool:
        return django_patches.in_test_case(self.native)

    def atomic(self) -> Any:
        return transaction.atomic(self.native.alias)

    def confined(self, confinement: Confinement) -> Any:
        def run(statement: str) -> None:
            with self.native.cursor() as cursor:
                cursor.execute(statement)

        def check(execute: Callable[..., Any], query: Any, *arguments: Any) -> Any:
            driver = self.native.connection
            run_blocking(confinement.prepare(text_of(query, driver), is_idle(driver), run))
            return execute(query, *arguments)

        return self.native.execute_wrapper(check)

    def taking_commits(self, commits: Commits) -> Any:
        if commits.mode == "forbidden":
            return nullcontext()  # Django forbids them itself, also for a person.
        return django_patches.taking_commits(self.native, commits, self._expects_autocommit)

    async def commit_saved_rows(self) -> None:
        if self._expects_autocommit:
            django_patches.commit_saved_rows(self.native)

    async def discard_handlers_work(self) -> None:
        return  # Only a view in autocommit can have committed, and `commit_saved_rows` has left nothing.

    def imitating_autocommit(self, confinement: Confinement) -> AbstractContextManager[None]:
        if not self._expects_autocommit:
            return nullcontext()
        return django_patches.imitating_autocommit(self.native, confinement)

    async def disconnect(self) -> None:
        if self.native.connection and not self.in_test_case():
            self.native.connection.close()  # Django would only return it to its pool.
            self.native.close()

    async def require_patchable(self) -> None:
        django_patches.require_patchable(self.native)
        psycopg_patches.require_patchable(self.native.connection)

    def on_commit(self, call: Callable[[], object]) -> None:
        if self.in_test_case():
            call()
        elif self.native.in_atomic_block:
            self.native.on_commit(call)

    async def driver_connection(self) -> object:
        return self.native.connection

    async def send(self, *statements: Statement) -> None:
        self.native.ensure_connection()
        if not pipeline.is_available(self.native.connection):
            return await send_each(statements, self._result)
        self.native.validate_no_broken_transaction()
        with self.native.wrap_database_errors:
            await pipeline.send(self.native.connection, statements)

    async def _commits_only_driver(self) -> bool:
        return not self.native.needs_rollback

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        with self.native.cursor() as cursor:
            cursor.execute(query, parameters)
            return cursor.fetchone() if cursor.description else None
