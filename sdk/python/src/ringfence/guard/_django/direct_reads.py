"""The direct reads of the view sets that `guard_router` guards."""

from typing import Any, NamedTuple

from django.urls import URLResolver

from ..._common.log import guard_log as log
from ...names import resource_id
from .._common.messages import RESOURCE_HEADER
from .._protection.etags import read_of
from .._protection.naming import Naming
from .._protection.positions import ARRIVAL
from .positions import environment_of
from .views import callbacks, view_of

# The attribute of a URL callback with its `Rows`.
ROWS = "x_ringfence_rows"


class Rows(NamedTuple):
    """The resources behind a URL of a view set."""

    collection: str
    is_editable: bool
    """Whether agents can use the URL to change rows that exist."""


def naming_members(view_set: Any, model: Any, naming: Naming) -> dict[str, Any]:
    """Return the methods with which a subclass names the row that an agent has retrieved by a slug."""
    if not hasattr(view_set, "get_object"):
        return {}
    attributes = {each.column: each.attname for each in model._meta.concrete_model._meta.concrete_fields}

    def get_object(self: Any, *args: Any, **options: Any) -> Any:
        row = view_set.get_object(self, *args, **options)
        is_agents_read = self.request.method == "GET" and ARRIVAL in environment_of(self.request)
        if is_agents_read and isinstance(row, model._meta.concrete_model):
            key = (str(getattr(row, attributes[column])) for column in naming.key)
            vars(self).setdefault(ROWS, set()).add("/".join([naming.collection, *key]))
        return row

    def finalize_response(self: Any, *args: Any, **options: Any) -> Any:
        response = view_set.finalize_response(self, *args, **options)
        names = vars(self).get(ROWS, ())
        if response.status_code == 200 and len(names) == 1:
            try:
                response.setdefault(RESOURCE_HEADER, resource_id(*names))
            except ValueError as error:
                log.warning("failed to name the row that %s has shown: %r", view_set.__name__, error)
        return response

    return {"get_object": get_object, "finalize_response": finalize_response}


def warn_of_unreadable(resolver: URLResolver) -> None:
    """Warn of the view sets whose conflicts no read resolves. Any view of the project can offer that read."""
    editable: dict[type, str] = {}
    readable: set[object] = set()
    for _, callback in callbacks(resolver, "/"):
        rows: Rows | None = getattr(callback, ROWS, None)
        if rows and rows.is_editable:
            editable[callback.cls] = rows.collection

        read = read_of(view_of(callback, "get"))
        if read and read.counts_as_direct and read.resource:
            readable.add(read.resource.partition("/{")[0])
        elif read and read.is_direct:
            readable.add(rows.collection if rows else getattr(callback, "cls", None))

    names = {each.__name__ for each, collection in editable.items() if not readable & {each, collection}}
    if names:
        log.warning(
            "agents can write through %s but never read those rows directly, so no read resolves a conflict; "
            "pass `direct=True` to `guard_router` if each `retrieve` shows all of its resource, or add a "
            "view with `etag(..., direct=True)`",
            ", ".join(sorted(names)),
        )
