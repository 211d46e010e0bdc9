"""The guard's own connections, for work outside the application's transactions."""

import re
from collections.abc import Callable
from typing import Any

import psycopg
from psycopg.rows import tuple_row

Connection = psycopg.Connection[Any]
Source = str | Callable[[], Connection]
"""A connection string, or a function that opens a new connection."""


def connect(source: Source) -> Connection:
    if isinstance(source, str):
        # A SQLAlchemy URL names its driver.
        connection = psycopg.connect(re.sub(r"^postgresql\+\w+:", "postgresql:", source))
    else:
        connection = source()
    connection.autocommit = True
    connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
    connection.row_factory = tuple_row
    # Prepared statements fail behind a transaction-mode pooler that does not track them.
    connection.prepare_threshold = None
    return connection
