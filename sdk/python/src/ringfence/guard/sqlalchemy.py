"""Protects the tables of SQLAlchemy, SQLModel and Flask-SQLAlchemy.

SQLAlchemy skips the `UPDATE` of an unchanged value, which would hide a conflict. So in an agent's write, the
guard updates the row of each object whose column or many-to-one relationship the handler has assigned. That
runs no `onupdate`.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from sqlalchemy import Connection, MetaData, event

from ..errors import ConfigurationError
from ._sqlalchemy.models import ProtectedModels
from ._sqlalchemy.resources import Resources

__all__ = ["ProtectedModels", "protect_models"]


def protect_models(
    base: Any,
    *,
    prefix: str,
    exclude: Collection[str] = (),
    resources: Mapping[str, str] | None = None,
    parts: Collection[str] = (),
    ignore: Collection[str] = (),
    independent: Collection[str] = (),
    show: Sequence[str] = (),
    generated: Collection[str] = (),
    soft_delete: Collection[str] = (),
) -> ProtectedModels:
    """Name a resource for the rows of every table. Call this once, after you have imported the models.

    A row's resource is `PREFIX/TABLE/KEY`, as in `shop/products/7`. On PostgreSQL, `create_all` then also
    protects the tables. With Alembic, call `migrate` on the result in `env.py`.

    Args:
        base: The models' base class, such as `SQLModel` or Flask's `db.Model`, or their `MetaData`.
        prefix: The application's name, so that one scope such as `shop/**` covers its resources.
        exclude: The tables to leave alone, such as logs and those whose keys are secret. Agents' handlers
            may change those unchecked. A table that is already protected stays so until you call
            `ringfence.unprotect`.
        resources: Other templates, as in `{"brands": "shop/brands/{slug}"}`.
        parts: The foreign keys of children that belong to their parent's resource, as `"stock.product_id"`.
            Each join table needs one. Grandchildren that lack that resource's key form one for each
            parent row.
        ignore: The columns whose changes do not count, besides the timestamps with `onupdate`.
        independent: The columns that change independently, such as `"stock.quantity"`.
        show: The columns whose values a summary has, such as `"products.name"`. A table's first one names
            its rows. The agent and its whole tenant can read a summary.
        generated: The columns that get a new value in each run of a handler, such as `"orders.code"`,
            besides a primary key whose default is a function. An approval does not bind their values.
        soft_delete: The timestamps and booleans that flag a row as deleted, such as `"orders.deleted_at"`.

    Raises:
        ConfigurationError: A table's parent is not known. The error has the candidates for `parts`.
    """
    metadata = getattr(base, "metadata", base)
    if not isinstance(metadata, MetaData):
        raise ConfigurationError(f"{base!r} has no tables; pass the base class of the models")
    models = ProtectedModels(
        Resources(
            metadata,
            prefix,
            exclude,
            resources or {},
            parts,
            ignore,
            independent,
            show,
            generated,
            soft_delete,
        )
    )

    def protect(_: MetaData, connection: Connection, **__: object) -> None:
        # An application's tests may run on SQLite, where people need no guard.
        if connection.dialect.name == "postgresql":
            models.migrate(connection)

    event.listen(metadata, "after_create", protect)
    return models
