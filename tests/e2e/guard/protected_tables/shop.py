"""A shop whose writes check read positions. A stock record is part of its product, and an offer is not."""

from typing import Any

import psycopg

from guard.sql.support import Json, value

from . import calls, released
from .support import grant_for, has_api

SHOP = """
    CREATE TABLE products (id integer PRIMARY KEY, price integer DEFAULT 10, quantity integer DEFAULT 5,
        updated timestamptz);
    CREATE TABLE stock (id integer PRIMARY KEY REFERENCES products ON DELETE CASCADE,
        shelf integer DEFAULT 0);
    CREATE TABLE offers (id integer PRIMARY KEY, product integer REFERENCES products ON DELETE CASCADE);
    INSERT INTO products SELECT generate_series(1, 4);
    INSERT INTO stock SELECT generate_series(1, 4);
    SELECT ringfence.protect('products', 'product/{id}', ignore => '{updated}', independent => '{quantity}');
    SELECT ringfence.protect('stock', 'product/{id}'), ringfence.protect('offers', 'offer/{id}');"""
STALE, UNREAD = "stale_version", "precondition_required"


def position(database: psycopg.Connection) -> str:
    return str(value(database, calls.POSITION if has_api(database) else released.POSITION))


def direct_read(database: psycopg.Connection, resource: str) -> str:
    [(header,)] = database.execute(
        calls.DIRECT_READ if has_api(database) else released.DIRECT_READ, [resource]
    )
    return str(header)


def checked(*items: str, **fields: Any) -> Json:
    """Return an attempt with these header items. By default, its route names no row."""
    attempt = grant_for("product/**", "offer/**").attempt(compare=True, check_positions=True)
    return attempt | {"positions": ", ".join(items), "check_statements": True} | fields
