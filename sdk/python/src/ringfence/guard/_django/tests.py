"""Makes guards work with Django's test databases and `TestCase`."""

import weakref

from ...errors import ConfigurationError
from .._common.messages import POSITION_HEADER, Request
from .._guard import Guard
from .._route.route import Route
from .database import Django
from .patches import before_test_database_changes

_guards: weakref.WeakSet[Guard] = weakref.WeakSet()


def support_tests(guard: Guard, alias: str) -> None:
    guard._services.test_database = lambda: _test_database(alias)
    _guards.add(guard)
    before_test_database_changes(_close_guards)


def require_checkable(db: Django, route: Route, request: Request) -> None:
    """Fail a write that would pass whatever had changed since its read.

    A position tells transactions apart, and a `TestCase` has only one. `If-Match` needs no position.
    """
    if route.positions and request.headers.get(POSITION_HEADER) and db.in_test_case():
        raise ConfigurationError(
            "a `TestCase` runs in one transaction, in which the guard cannot check a read position; use "
            "`TransactionTestCase`, or with pytest-django, `django_db(transaction=True)`"
        )


def _test_database(alias: str) -> Django | None:
    db = Django(alias)
    return db if db.in_test_case() else None


def _close_guards() -> None:
    """An open guard would stay on the old database, and keep it from being dropped."""
    for guard in list(_guards):
        guard.close()
