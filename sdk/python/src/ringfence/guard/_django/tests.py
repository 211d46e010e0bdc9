"""Makes guards work with Django's test databases and `TestCase`."""

import weakref

from .._guard import Guard
from .database import Django
from .patches import before_test_database_changes

_guards: weakref.WeakSet[Guard] = weakref.WeakSet()


def support_tests(guard: Guard, alias: str) -> None:
    guard._services.test_database = lambda: _test_database(alias)
    _guards.add(guard)
    before_test_database_changes(_close_guards)


def _test_database(alias: str) -> Django | None:
    db = Django(alias)
    return db if db.in_test_case() else None


def _close_guards() -> None:
    """An open guard would stay on the old database, and keep it from being dropped."""
    for guard in list(_guards):
        guard.close()
