"""The targets' tables. A trigger records every price that is written, so a repeated write shows too."""

import itertools
from dataclasses import dataclass
from typing import Any

import psycopg

from harness.gateway import Received, Reply

SCHEMA = """
    CREATE TABLE plain_products (id integer PRIMARY KEY, cents integer);
    CREATE TABLE prices (number serial, product integer, cents integer);
    CREATE FUNCTION record_price() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO public.prices (product, cents) VALUES (NEW.id, NEW.cents); RETURN NULL; END';
    CREATE TRIGGER record AFTER UPDATE ON products FOR EACH ROW EXECUTE FUNCTION record_price();
    CREATE TRIGGER record AFTER UPDATE ON plain_products FOR EACH ROW EXECUTE FUNCTION record_price();
"""


@dataclass(frozen=True)
class Product:
    db: psycopg.Connection[Any]
    id: int
    collection: str

    @property
    def resource(self) -> str:
        return f"{self.collection}/{self.id}"

    @property
    def prices(self) -> list[int]:
        """The prices that have been written since the initial 100."""
        rows = self.db.execute("SELECT cents FROM prices WHERE product = %s ORDER BY number", [self.id])
        return [cents for (cents,) in rows]


class Products:
    def __init__(self, db: psycopg.Connection[Any], collection: str, first_id: int = 1000) -> None:
        self.db, self._collection, self._ids = db, collection, itertools.count(first_id)
        db.execute(SCHEMA)

    def add(self) -> Product:
        """Add a product for 100 cents to every target."""
        product = Product(self.db, next(self._ids), self._collection)
        self.db.execute("INSERT INTO products (id, cents) VALUES (%s, 100)", [product.id])
        self.db.execute("INSERT INTO plain_products VALUES (%s, 100)", [product.id])
        return product

    def serve_plain(self, request: Received) -> Reply:
        """Respond as an API that returns ETags, but checks no version and no key."""
        product = int(request.path.removeprefix("/products/"))
        if request.method == "PUT":
            update = "UPDATE plain_products SET cents = %s WHERE id = %s"
            self.db.execute(update, [request.json()["cents"], product])
        [(cents, tag)] = self.db.execute("SELECT cents, xmin FROM plain_products WHERE id = %s", [product])
        return Reply(200, {"cents": cents}, {"ETag": f'"{tag}"'})
