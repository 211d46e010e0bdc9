"""Finds the names that the resources of models had before a `RenameModel`."""

from collections.abc import Iterable, Iterator

from django.db.migrations import RenameModel
from django.db.migrations.loader import MigrationLoader


def former_collections() -> set[str]:
    """Return the default collection of each earlier name of a model, such as `shop/product`."""
    migrations = MigrationLoader(None, ignore_no_migrations=True).disk_migrations
    return {
        f"{label}/{rename.old_name.lower()}"
        for (label, _), migration in migrations.items()
        for rename in _renames(migration.operations)
    }


def _renames(operations: Iterable[object]) -> Iterator[RenameModel]:
    for operation in operations:
        if isinstance(operation, RenameModel):
            yield operation
        # `SeparateDatabaseAndState` has operations of its own.
        yield from _renames(getattr(operation, "state_operations", ()))
