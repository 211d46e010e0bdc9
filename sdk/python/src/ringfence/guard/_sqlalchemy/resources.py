"""Derives the resource of each row from SQLAlchemy's tables."""

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Column, DateTime, ForeignKeyConstraint, MetaData, String, Table

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from ...names import is_resource_id
from .._protection.naming import Naming, cannot_protect, listed, naming_from
from .._write.upgrade import was_credential_name

# SQLAlchemy has no standard models for credentials, so only a name or a default can reveal one.
_SESSION_TABLE = re.compile(r"((auth|login|user|web)_?)?sessions?", re.IGNORECASE)


class Resources:
    """The checked arguments of `protect_models`. `namings` has the tables to protect."""

    def __init__(
        self,
        metadata: MetaData,
        prefix: str,
        exclude: Collection[str],
        resources: Mapping[str, str],
        parts: Collection[str],
        ignore: Collection[str],
        independent: Collection[str],
        show: Sequence[str],
        generated: Collection[str],
        soft_delete: Collection[str],
    ) -> None:
        if not is_resource_id(prefix):
            raise ConfigurationError(f"invalid prefix={prefix!r}; use the application's name, such as `shop`")
        if not metadata.tables:
            raise ConfigurationError(
                "`protect_models` found no table; call it after you have imported the models"
            )

        self.prefix = prefix
        self._tables = dict(metadata.tables)
        self.excluded = {self._table("exclude", label) for label in listed("exclude", exclude)}
        self._tables = {name: table for name, table in self._tables.items() if table not in self.excluded}

        self._templates = {self._table("resources", label): text for label, text in resources.items()}
        self._parts = self._columns("parts", parts)
        self._ignored = self._columns("ignore", ignore)
        self._independent = self._columns("independent", independent)
        self._shown = self._columns("show", show)
        self._generated = self._columns("generated", generated)
        self._soft_delete = self._columns("soft_delete", soft_delete)

        self._require_parents()
        self.namings = {table: self._naming(table, ()) for table in self._tables.values()}
        self._reject_secret_keys()

    def owner(self, table: Table) -> Table:
        """Return the table after whose rows those of `table` are named."""
        collection = self.namings[table].collection
        owners = (each for each, it in self.namings.items() if it.collection == collection and not it.is_part)
        return next(owners) if self.namings[table].is_part else table

    def independent_columns(self, table: Table) -> set[str]:
        return {column.name for column in self._independent if column.table is table}

    def shown_columns(self, table: Table) -> list[str]:
        return [column.name for column in self._shown if column.table is table]

    def generated_columns(self, table: Table) -> set[str]:
        # The first columns of a composite key name something that exists, such as a tenant.
        drawn = {key.name for key in list(table.primary_key)[-1:] if _has_drawn_value(key)}
        return drawn | {column.name for column in self._generated if column.table is table}

    def soft_delete_columns(self, table: Table) -> set[str]:
        return {column.name for column in self._soft_delete if column.table is table}

    def ignored_columns(self, table: Table) -> set[str]:
        # Every update sets these, so they would turn each independent change into an ordinary one.
        stamps = {column.name for column in table.columns if _is_update_time(column)}
        stamps -= {*self.namings[table].key, *self.independent_columns(table)}
        return stamps | {column.name for column in self._ignored if column.table is table}

    def _reject_secret_keys(self) -> None:
        for table, naming in self.namings.items():
            if (
                not naming.is_part
                and table not in self._templates
                and any(map(_is_secret, table.primary_key))
            ):
                raise cannot_protect(
                    table.fullname,
                    "its primary key looks like a secret, which the names of its resources "
                    f"({naming.template}) would reveal in rejections and summaries; "
                    "choose a template with a public key in `resources`",
                )

    def _table(self, option: str, label: str) -> Table:
        if label not in self._tables:
            raise ConfigurationError(
                f"`{option}` names {label!r}, which is not a protected table; "
                f"use one of {sorted(self._tables)}"
            )
        return self._tables[label]

    def _columns(self, option: str, labels: Collection[str]) -> list[Column[Any]]:
        found = []
        for label in listed(option, labels):
            owner, _, name = label.rpartition(".")
            columns = {column.name: column for column in self._table(option, owner).columns}
            if name not in columns:
                raise ConfigurationError(
                    f"`{option}` names {label}, which is not in that table; use one of {[*columns]}"
                )
            found.append(columns[name])
        return found

    def _require_parents(self) -> None:
        """Only the owner knows whose read shows the rows of a join table, or of a subclass."""
        decided = {*self._templates, *(column.table for column in self._parts)}
        choices = [self._candidates(table) for table in self._tables.values() if table not in decided]
        lines = [
            f"    {first},{'  # or ' + ', '.join(others) if others else ''}\n"
            for first, *others in filter(None, choices)
        ]
        if lines:
            raise ConfigurationError(
                "the rows of some tables have no key of their own, so each belongs to a parent; choose the "
                "parent through which it is read and edited, or name the table in `resources`:\n"
                f"parts=[\n{''.join(lines)}]"
            )

    def _candidates(self, table: Table) -> list[str]:
        key = list(table.primary_key or table.columns)
        if table.primary_key and not all(column.foreign_keys for column in key):
            return []
        return [json.dumps(f"{table.fullname}.{column.name}") for column in key if self._links(column)]

    def _links(self, column: Column[Any]) -> list[ForeignKeyConstraint]:
        """Return the foreign keys from a column to protected tables."""
        links = (each.constraint for each in column.foreign_keys)
        return [link for link in links if link is not None and link.referred_table in self._tables.values()]

    def _naming(self, table: Table, children: tuple[Table, ...]) -> Naming:
        label, columns = table.fullname, [column for column in self._parts if column.table is table]
        if len(columns) + (table in self._templates) > 1 or table in children:
            raise cannot_protect(label, "a row belongs to exactly one resource; correct `parts`")

        if table in self._templates:
            return naming_from(label, self._templates[table], [column.name for column in table.columns])
        if columns:
            return self._through(columns[0], children)

        if not table.primary_key:
            raise cannot_protect(label, "the table has no primary key; name it in `resources`")
        return Naming(f"{self.prefix}/{label}", tuple(column.name for column in table.primary_key))

    def _through(self, column: Column[Any], children: tuple[Table, ...]) -> Naming:
        """Name a row after the one to which its foreign key points. A grandchild may lack that key.

        While that key is null, the triggers make the row its own resource.
        """
        table, links = column.table, self._links(column)
        if len({link.referred_table for link in links}) != 1:
            problem = f"`{column.name}` is not a foreign key to one protected table; correct `parts`"
            raise cannot_protect(table.fullname, problem)
        if links[0].referred_table is table:
            problem = (
                f"`{column.name}` is not a required foreign key to another table, or an optional one, "
                "and the rows of a tree cannot be parts of each other; remove it from `parts`"
            )
            raise cannot_protect(table.fullname, problem)

        parent = self._naming(links[0].referred_table, (*children, table))
        own = {each.column.name: each.parent.name for link in links for each in link.elements}
        if not own.keys() >= {*parent.key}:
            if not any(each.table is links[0].referred_table for each in self._parts):
                problem = (
                    f"`{column.name}` lacks the key of {parent.template}; refer to that key, "
                    "choose the parent's template in `resources`, or remove the column from `parts`"
                )
                raise cannot_protect(table.fullname, problem)
            log.info("%s has its own resources, because it lacks the key of %s", table, parent.template)
            # By its own key, a write could restore a deleted row under a new key unnoticed.
            link = max(links, key=lambda each: len(each.columns))
            return Naming(f"{self.prefix}/{table.fullname}", tuple(each.name for each in link.columns))
        return replace(parent, key=tuple(own[name] for name in parent.key), is_part=True)


def _is_secret(key: Column[Any]) -> bool:
    if key.foreign_keys or not isinstance(getattr(key.type, "impl", key.type), String):
        return False
    is_random = getattr(getattr(key.default, "arg", None), "__module__", None) == "secrets"
    singular = key.table.name.lower().removesuffix("s")
    # Only the database knows whether a table is already protected, so it checks for the other names.
    is_named = any(map(was_credential_name, (key.name, singular, singular + key.name)))
    return bool(is_random or is_named or _SESSION_TABLE.fullmatch(key.table.name))


def _has_drawn_value(key: Column[Any]) -> bool:
    """The database cannot see a default that SQLAlchemy computes."""
    return key.default is not None and key.default.is_callable and not key.foreign_keys


def _is_update_time(column: Column[Any]) -> bool:
    return column.onupdate is not None and isinstance(getattr(column.type, "impl", column.type), DateTime)
