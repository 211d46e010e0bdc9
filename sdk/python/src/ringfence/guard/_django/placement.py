"""Keeps agents from the view sets whose rows are in another database than the guard's.

The guard sees no change there, so an agent's stale write would overwrite a person's edit. The check runs in
each write, because a router or `get_queryset` can choose the database by the request.
"""

import functools
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.db import router
from django.db.models import Model, QuerySet

from ..._common.log import guard_log as log
from .._common.rejection import Rejection

View = Callable[..., Any]


class Placement:
    """The models of one view set's resource, with its parts and children, and the guard's database."""

    def __init__(self, view_set: str, queryset: Any, models: Iterable[type[Model]], using: str) -> None:
        self._view_set, self._queryset, self._using = view_set, queryset, using
        self._models = list(dict.fromkeys([queryset.model, *models]))
        self._has_warned = False

    def checking(self, handler: View, is_guarded: Callable[[Any], bool]) -> View:
        """Wrap a view set's handler. `is_guarded` tells an agent's request from a person's."""

        @functools.wraps(handler)
        def checked(view_set: Any, /, *args: Any, **params: Any) -> Any:
            if is_guarded(view_set.request):
                self._check_models()
                self._check_results(view_set, "get_queryset")
                self._check_results(view_set, "get_object")
            return handler(view_set, *args, **params)

        return markcoroutinefunction(checked) if iscoroutinefunction(handler) else checked

    def _check_models(self) -> None:
        # A serializer creates rows through the default manager.
        self._check(self._queryset)
        self._check(self._queryset.model._default_manager.all())
        for model in self._models:
            self._require(model, router.db_for_write(model))

    def _check_results(self, view_set: Any, name: str) -> None:
        """Check what the handler's own calls return, because another call could have effects or fail."""
        if not (method := getattr(view_set, name, None)):
            return

        def checked(*args: Any, **options: Any) -> Any:
            result = method(*args, **options)
            self._check(result)
            return result

        setattr(view_set, name, checked)  # The view set lasts for one request.

    def _check(self, rows: object) -> None:
        if isinstance(rows, QuerySet) and rows.model in self._models:
            # `rows.db` would name the database for reads, which may be a standby.
            self._require(rows.model, vars(rows)["_db"] or self._using)
        elif isinstance(rows, Model) and type(rows) in self._models:
            self._require(type(rows), router.db_for_write(type(rows), instance=rows))

    def _require(self, model: type[Model], alias: str) -> None:
        if alias == self._using:
            return

        reason = (
            f"{self._view_set} is closed to agents, because {model._meta.label} is in the database "
            f"{alias!r}, and the guard checks only {self._using!r}; the service's owner must keep the whole "
            "resource in one database, and pass that as `using` to `protect_models` and `guard_router`"
        )
        if not self._has_warned:
            self._has_warned = True
            log.warning("%s", reason)
        raise Rejection("forbidden", reason, field="route")


def warn_of_other_databases(models: Iterable[type[Model]], using: str) -> None:
    """Without `allow_migrate`, such a model also has an empty table here, whose protection is of no use."""
    elsewhere = []
    for model in models:
        # A router that needs a request's tenant has none at startup.
        with suppress(Exception):
            if router.db_for_write(model) != using:
                elsewhere.append(model._meta.label)

    if elsewhere:
        log.warning(
            "a router sends the writes of %s to another database than %r, so `protect_models` does not check "
            "them and `guard_router` closes their view sets; give the router an `allow_migrate`, or list "
            "those models in `exclude`",
            ", ".join(elsewhere),
            using,
        )
