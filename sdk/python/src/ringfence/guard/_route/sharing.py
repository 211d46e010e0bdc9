"""Tells the agents that call a route from the people, whose requests the guard leaves alone."""

from collections.abc import Callable, Collection, Iterable
from typing import Any

from ...errors import ConfigurationError
from .route import WRITE_METHODS

READ_METHODS = ("GET", "HEAD", "OPTIONS")


def account_from(result: object) -> str | None:
    """Check the result of the `agent` function. A mistake in it must not let an agent pass as a person."""
    if result is None or (isinstance(result, str) and result):
        return result
    kind = "an empty string" if isinstance(result, str) else f"a {type(result).__name__}"
    raise ConfigurationError(
        f"the `agent` function returned {kind}; return the account's name, or `None` for a person"
    )


def handlers_own(database: Callable[[], Any]) -> Any:
    """Return the connection of a handler without `write.db`. On another, it would write unguarded."""
    db, again = database(), database()
    if db is not again:
        raise ConfigurationError(
            "`database` returns a new object each time, which a `protected` handler cannot write through; "
            "return the connection or session that the handler uses during this request"
        )
    return db


def has_guard_header(names: Iterable[str]) -> bool:
    return any(name.lower().startswith("ringfence-") for name in names)


def wants_position(names: Iterable[str]) -> bool:
    """Whether a read is an agent's. The gateway's header does not get an undeclared POST refused."""
    return any(name.lower().startswith(("ringfence-", "want-ringfence-")) for name in names)


def is_read(method: str, served: Collection[str] | None) -> bool:
    """Whether this is a read of a view that also takes writes. A guarded view with only GET writes on GET."""
    return method in READ_METHODS and any(each in WRITE_METHODS for each in served or ())
