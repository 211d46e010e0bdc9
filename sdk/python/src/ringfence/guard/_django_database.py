"""Writes through one of Django's database connections."""

from collections.abc import Callable, Sequence
from typing import Any

import psycopg
from django.db import connections, transaction

from ..errors import ConfigurationError
from ._confinement import Confinement
from ._database import Database
from ._django_commits import Savepoints
from ._overrides import overridden
from ._psycopg import is_idle, text_of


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
    def __init__(self, alias: str) -> None:
        super().__init__(connection_of(alias))

    def in_transaction(self) -> bool:
        return bool(self.native.in_atomic_block or not self.native.settings_dict["AUTOCOMMIT"])

    def in_test_case(self) -> bool:
        return any(getattr(block, "_from_testcase", False) for block in self.native.atomic_blocks)

    def atomic(self) -> Any:
        return transaction.atomic(self.native.alias)

    def confined(self, confinement: Confinement) -> Any:
        def check(execute: Callable[..., Any], query: Any, *arguments: Any) -> Any:
            confinement.check(text_of(query, self.native.connection), is_idle(self.native.connection))
            return execute(query, *arguments)

        return self.native.execute_wrapper(check)

    def absorbing_commits(self, confinement: Confinement) -> Any:
        return overridden(self.native, **Savepoints(self.native).attributes())

    def on_commit(self, call: Callable[[], object]) -> None:
        if self.in_test_case():
            call()
        elif self.native.in_atomic_block:
            self.native.on_commit(call)

    async def driver_connection(self) -> object:
        return self.native.connection

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        with self.native.cursor() as cursor:
            cursor.execute(query, parameters)
            return cursor.fetchone()
