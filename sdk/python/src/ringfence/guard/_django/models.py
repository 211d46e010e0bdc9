"""Keeps the tables of a Django project's models protected."""

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, DatabaseError
from django.db.models import Model
from django.db.models.signals import post_migrate

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Rejection
from .._database.migrations import migrate, yielding_transaction
from .database import connection_of
from .placement import warn_of_other_databases
from .renames import former_collections
from .resources import Naming, Resources, cannot_protect

_COLUMNS = (
    "SELECT to_regclass(name)::oid, ringfence.columns_of(to_regclass(name)) FROM unnest(%s::text[]) AS name"
)
# This leaves out a table that was renamed, or whose triggers are disabled.
_INSTALLED = """
    SELECT relation::oid, template, ignore, independent
    FROM ringfence.installed_recorders() JOIN ringfence.protected_tables USING (number)
    WHERE to_regclass(table_name) = relation AND ringfence.layout_of(relation) IS NOT NULL"""
_HAS_SAME_KEY_TYPE = """
    SELECT strpos(prosrc, (ringfence.key_of(table_name::regclass, family,
        ringfence.template_columns(template))).condition) > 0
    FROM ringfence.protections_of(%s) JOIN pg_proc ON oid = to_regproc('ringfence.find_' || number)"""
_UNPROTECT_DROPPED = """
    SELECT ringfence.unprotect(table_name) FROM ringfence.protected_tables
    WHERE to_regclass(table_name) IS NULL AND split_part(template, '/', 1) = ANY (%s)
        AND number NOT IN (SELECT number FROM ringfence.installed_recorders())"""
# `protect` rejects these. It accepts a template that follows a renamed column.
_OTHER_TEMPLATE = """
    SELECT table_name, quote_literal(table_name), template FROM ringfence.protections_of(%(name)s)
    WHERE template <> %(template)s
        AND ringfence.template_columns(template) <@ ringfence.columns_of(%(name)s::text::regclass)"""
_TEMPLATE = "SELECT template FROM ringfence.protections_of(%s)"
_PROTECT = "SELECT ringfence.protect(%s::text::regclass, %s, %s::text[], %s::text[])"

_declared: dict[str, Resources] = {}
# The databases in which `start` has found resources under other names than the declared ones.
_misnamed: set[str] = set()


class _Protection(NamedTuple):
    template: str
    ignore: list[str]
    independent: list[str]


class _Table(NamedTuple):
    model: type[Model]
    name: str
    wanted: _Protection
    installed: _Protection | None


def protect_models(
    *,
    exclude: Collection[str] = (),
    resources: Mapping[str, str] | None = None,
    parts: Collection[str] = (),
    ignore: Collection[str] = (),
    independent: Collection[str] = (),
    using: str = DEFAULT_DB_ALIAS,
) -> None:
    """Make every `migrate` protect the tables of all models. Call this once, in an `AppConfig.ready`.

    A row's resource is `APP/MODEL/KEY`, as in `shop/product/7`. An automatic many-to-many table belongs to
    the model that declares it, and an inherited model to its parent. Django's sessions and the REST
    framework's tokens are left out, because their keys are secret.

    Args:
        exclude: The applications and models to leave alone, such as `"audit"` or `"shop.Log"`. A table that
            is already protected stays so until you call `ringfence.unprotect`.
        resources: Other templates, as in `{"shop.Brand": "brand/{slug}"}`. An unmanaged model needs one.
        parts: The foreign keys of children that belong to their parent's resource, as `"shop.Stock.product"`.
        ignore: The fields whose changes do not count, besides those with `auto_now`.
        independent: The fields that change independently, such as `"shop.Stock.quantity"`.
        using: The database.
    """
    connection_of(using)
    declared = Resources(using, exclude, resources or {}, parts, ignore, independent)
    if vars(_declared.setdefault(using, declared)) != vars(declared):
        raise ConfigurationError("`protect_models` was already called with other arguments; merge the calls")

    # Django sends this after all migrations, once for each application that has models.
    sender = next((each for each in apps.get_app_configs() if each.models_module), None)
    post_migrate.connect(_protect, sender)


def resources_in(using: str) -> Resources:
    if using not in _declared:
        raise ConfigurationError(
            f"the models of the database {using!r} have no resources; "
            "call `protect_models` in an `AppConfig.ready`, "
            "or above `guard_router` if an application imports the URLs before that"
        )
    return _declared[using]


def require_protected(using: str) -> None:
    """Fail if a declared table lacks its triggers, because agents would change its rows unchecked."""
    if using not in _declared:
        return

    with connection_of(using).cursor() as cursor:
        cursor.execute("SELECT to_regproc('ringfence.read_position') IS NULL")
        if cursor.fetchone()[0]:
            raise ConfigurationError("the `ringfence` schema is out of date; run Django's `migrate`")
        tables = list(_tables(cursor, _declared[using]))

    for table in tables:
        if not table.installed:
            raise ConfigurationError(
                f"{table.name} is not protected as {table.wanted.template}; run Django's `migrate`"
            )
    warn_of_other_databases(_declared[using].namings, using)

    # Only rules and leases depend on the names, so people can go on working.
    if problem := _misnaming(tables):
        _misnamed.add(using)
        log.error("agents cannot write, because %s; run Django's `migrate`, and follow its advice", problem)


def naming_rejection(using: str) -> Rejection | None:
    """Return the response for agents while the routes and the tables disagree about a resource's name."""
    if using not in _misnamed:
        return None

    with connection_of(using).cursor() as cursor:
        problem = _misnaming(list(_tables(cursor, _declared[using])))
    if problem:
        return Rejection("busy", f"{problem}; retry once the service's owner has chosen one of these names")
    _misnamed.discard(using)
    return None


def _misnaming(tables: list[_Table]) -> str | None:
    for table in tables:
        if not table.installed or table.installed.template != table.wanted.template:
            present = f"as {table.installed.template}" if table.installed else "under no name"
            return (
                f"{table.model._meta.label} is declared as {table.wanted.template}, but protected {present}"
            )
    return None


def _protect(using: str, **_: object) -> None:
    if not (resources := _declared.get(using)):
        return

    connection = connection_of(using)
    migrate(connection)
    with connection.cursor() as cursor:
        # The entry of a dropped table would fail every write to the resources of which it was a part.
        prefixes = {naming.collection.partition("/")[0] for naming in resources.namings.values()}
        cursor.execute(_UNPROTECT_DROPPED, [list(prefixes)])

        declared = list(_tables(cursor, resources))
        tables = [_under_former_name(cursor, table, resources.namings[table.model]) for table in declared]
        _require_same_templates(cursor, tables)

        # Each table has its own transaction, so that people never wait for more than one.
        for table in tables:
            try:
                _protect_if_changed(cursor, table)
            except DatabaseError as error:
                if getattr(error.__cause__, "sqlstate", None) != "RF400":
                    raise
                problem = str(error).partition("\n")[0]
                raise cannot_protect(table.model, f"{problem}, choose a template in `resources`") from error

    if kept := [table for table in tables if table not in declared]:
        _warn_of_renamed_models(kept, resources)


def _under_former_name(cursor: Any, table: _Table, naming: Naming) -> _Table:
    """Keep the resources of a renamed model, because rules and leases name them.

    An error would stop a deploy whose migration has already renamed the table under the running servers.
    """
    if table.installed == table.wanted:
        return table

    cursor.execute(_TEMPLATE, [table.name])
    for (template,) in cursor.fetchall():
        collection = template.partition("/{")[0]
        if collection != naming.collection and collection in former_collections():
            former = Naming(collection, naming.key).template
            return table._replace(wanted=table.wanted._replace(template=former))
    return table


def _warn_of_renamed_models(kept: list[_Table], resources: Resources) -> None:
    # Parts and children follow their parent.
    templates = {
        table.model._meta.label: table.wanted.template
        for table in kept
        if not resources.has_parent(table.model)
    }
    names = (table.name.replace("'", "''") for table in kept)
    log.warning(
        "a model was renamed, so agents cannot write until you choose the name of its resources. To keep it, "
        "call `protect_models(resources=%s)`. To change it, adapt the rules that name those resources, run "
        "`SELECT %s;` and run `migrate` again",
        json.dumps(templates),
        ", ".join(f"ringfence.unprotect('{name}')" for name in names),
    )


def _require_same_templates(cursor: Any, tables: list[_Table]) -> None:
    """Rules and leases name the present resources, so only the owner may rename them."""
    changes, calls = [], []
    for table in tables:
        if table.installed == table.wanted:
            continue
        cursor.execute(_OTHER_TEMPLATE, {"name": table.name, "template": table.wanted.template})
        for name, literal, template in cursor.fetchall():
            changes.append(f"{name} from {template} to {table.wanted.template}")
            calls.append(f"ringfence.unprotect({literal})")

    if changes:
        raise ConfigurationError(
            f"`protect_models` would rename the resources of {', '.join(changes)}; stop the agents, adapt "
            f"the rules that name those resources, run `SELECT {', '.join(calls)};` and run `migrate` again"
        )


def _protect_if_changed(cursor: Any, table: _Table) -> None:
    """A call of `protect` locks the table, and outdates every read of it."""
    if table.installed == table.wanted:
        cursor.execute(_HAS_SAME_KEY_TYPE, [table.name])
        if cursor.fetchall() == [(True,)]:
            return

    log.info("protecting %s as %s", table.name, table.wanted.template)
    with yielding_transaction(cursor.db):
        cursor.execute(_PROTECT, [table.name, *table.wanted])


def _tables(cursor: Any, resources: Resources) -> Iterator[_Table]:
    cursor.execute(_INSTALLED)
    installed = {
        relation: _Protection(template, sorted(ignore), sorted(independent))
        for relation, template, ignore, independent in cursor.fetchall()
    }

    names = [cursor.db.ops.quote_name(model._meta.db_table) for model in resources.namings]
    cursor.execute(_COLUMNS, [names])
    for model, name, (relation, columns) in zip(resources.namings, names, cursor.fetchall(), strict=True):
        # The database can be at an earlier migration than the models.
        naming, present = resources.namings[model], set(columns)
        if present.issuperset(naming.key):
            ignore = sorted(present & resources.ignored_columns(model))
            independent = sorted(present & resources.independent_columns(model))
            yield _Table(
                model, name, _Protection(naming.template, ignore, independent), installed.get(relation)
            )
