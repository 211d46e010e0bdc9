"""Keeps the tables of a Django project's models protected."""

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model
from django.db.models.signals import post_migrate

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Rejection
from .._database.migrations import migrate
from .._protection.naming import Naming
from .._protection.tables import (
    Declaration,
    Query,
    Table,
    exclude_tables,
    misnaming,
    protect_tables,
    read_tables,
    require_triggers,
    unprotect_dropped,
)
from .database import connection_of
from .placement import warn_of_other_databases
from .renames import former_collections
from .resources import Resources, is_left_out

_declared: dict[str, Resources] = {}
# The databases in which `start` has found resources under other names than the declared ones.
_misnamed: set[str] = set()


def protect_models(
    *,
    exclude: Collection[str] = (),
    resources: Mapping[str, str] | None = None,
    parts: Collection[str] = (),
    ignore: Collection[str] = (),
    independent: Collection[str] = (),
    show: Sequence[str] = (),
    generated: Collection[str] = (),
    soft_delete: Collection[str] = (),
    using: str = DEFAULT_DB_ALIAS,
) -> None:
    """Make every `migrate` protect the tables of all models. Call this once, in an `AppConfig.ready`.

    A row's resource is `APP/MODEL/KEY`, as in `shop/product/7`. An automatic many-to-many table belongs to
    the model that declares it, and an inherited model to its parent. Django's sessions and the REST
    framework's tokens are left out, because their keys are secret.

    A part's many-to-many table lacks the parent's key, so give it a resource of its own, as in
    `resources={"shop.Transaction_tags": "shop/transaction-tags/{transaction_id}"}`. Name it after the part's
    key and not its own, or an agent's old read can restore a deleted tag as a new row.

    Args:
        exclude: The applications and models to leave alone, such as `"audit"` or `"shop.Log"`. Agents'
            handlers may change those unchecked. A table that is already protected stays so until you call
            `ringfence.unprotect`.
        resources: Other templates, as in `{"shop.Brand": "brand/{slug}"}`. An unmanaged model needs one.
        parts: The foreign keys of children that belong to their parent's resource, as `"shop.Stock.product"`.
        ignore: The fields whose changes do not count, besides those with `auto_now`.
        independent: The fields that change independently, such as `"shop.Stock.quantity"`.
        show: The fields whose values a summary has, such as `"shop.Product.name"`. A model's first one names
            its rows. The agent and its whole tenant can read a summary.
        generated: The fields that get a new value in each run of a handler, such as `"shop.Order.code"`,
            besides a primary key whose default is a function. An approval does not bind their values.
        soft_delete: The timestamps and booleans that flag a row as deleted, as `"shop.Order.deleted_at"`.
        using: The database.
    """
    connection_of(using)
    declared = Resources(
        using, exclude, resources or {}, parts, ignore, independent, show, generated, soft_delete
    )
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


def is_excluded(model: type[Model]) -> bool:
    """Return whether agents' handlers may change a model's rows unchecked, in whatever database."""
    return is_left_out(model, {each for declared in _declared.values() for each in declared.excluded})


def require_protected(using: str) -> None:
    """Fail if a declared table lacks its triggers, because agents would change its rows unchecked."""
    if using not in _declared:
        return

    tables = require_triggers(_query_in(using), _declarations(using), "run Django's `migrate`")
    warn_of_other_databases(_declared[using].namings, using)

    # Only rules and leases depend on the names, so people can go on working.
    if problem := misnaming(tables):
        _misnamed.add(using)
        log.error("agents cannot write, because %s; run Django's `migrate`, and follow its advice", problem)


def naming_rejection(using: str) -> Rejection | None:
    """Return the response for agents while the routes and the tables disagree about a resource's name."""
    if using not in _misnamed:
        return None

    if problem := misnaming(read_tables(_query_in(using), _declarations(using))):
        return Rejection("busy", f"{problem}; retry once the service's owner has chosen one of these names")
    _misnamed.discard(using)
    return None


def _protect(using: str, **_: object) -> None:
    if not (resources := _declared.get(using)):
        return

    connection, query, declarations = connection_of(using), _query_in(using), _declarations(using)
    migrate(connection)
    unprotect_dropped(query, declarations)
    exclude_tables(query, map(connection.ops.quote_name, resources.excluded_tables))

    namings = {each.label: each.naming for each in declarations}
    declared = list(read_tables(query, declarations))
    tables = [_under_former_name(table, namings[table.label]) for table in declared]
    protect_tables(query, connection, tables)

    if kept := [table for table in tables if table not in declared]:
        _warn_of_renamed_models(kept, resources)


def _under_former_name(table: Table, naming: Naming) -> Table:
    """Keep the resources of a renamed model, because rules and leases name them.

    An error would stop a deploy whose migration has already renamed the table under the running servers.
    """
    if table.installed == table.wanted:
        return table

    for entry in table.entries:
        collection = entry["template"].partition("/{")[0]
        if collection != naming.collection and collection in former_collections():
            former = Naming(collection, naming.key).template
            return table._replace(wanted=table.wanted._replace(template=former))
    return table


def _warn_of_renamed_models(kept: list[Table], resources: Resources) -> None:
    # Parts and children follow their parent.
    followers = {model._meta.label for model in resources.namings if resources.has_parent(model)}
    templates = {table.label: table.wanted.template for table in kept if table.label not in followers}
    names = (table.name.replace("'", "''") for table in kept)
    log.warning(
        "a model was renamed, so agents cannot write until you choose the name of its resources. To keep it, "
        "call `protect_models(resources=%s)`. To change it, adapt the rules that name those resources, run "
        "`SELECT %s;` and run `migrate` again",
        json.dumps(templates),
        ", ".join(f"ringfence.unprotect('{name}')" for name in names),
    )


def _query_in(using: str) -> Query:
    def query(statement: str, parameters: Sequence[object]) -> Any:
        with connection_of(using).cursor() as cursor:
            cursor.execute(statement, parameters)
            return cursor.fetchall()

    return query


def _declarations(using: str) -> list[Declaration]:
    resources, quote = _declared[using], connection_of(using).ops.quote_name
    return [
        Declaration(
            model._meta.label,
            quote(model._meta.db_table),
            naming,
            resources.ignored_columns(model),
            resources.independent_columns(model),
            resources.shown_columns(model),
            resources.generated_columns(model),
            resources.soft_delete_columns(model),
        )
        for model, naming in resources.namings.items()
    ]
