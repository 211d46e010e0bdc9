"""The guard's own statements, and its calls of the SQL functions in `schema/api/`."""

import functools
import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

HANDLER_SAVEPOINT = "ringfence_handler"
"""Set at the start of the handler, and later at its last commit."""

NULL = object()
"""The argument for a parameter that is null, and has no default."""

# Each driver has its own idea of how to send JSON and arrays, but all can send text.
_CASTS: dict[type, str] = {
    dict: "CAST(%s AS jsonb)",
    list: "CAST(%s AS jsonb)",
    tuple: "CAST(CAST(%s AS text) AS text[])",
}
_JSON_TYPES = (dict, list)


@dataclass(eq=False)
class Statement:
    """A statement whose parameters are written as `%s`, and its result. It returns at most one row."""

    query: str
    parameters: Sequence[object] = ()
    row: Any = None
    """The result, whose columns must be text."""
    is_done: bool = False
    has_failed: bool = False
    """Whether the statement has raised an error, so that no later one of its batch has run."""

    @property
    def json(self) -> Any:
        return json.loads(self.row[0] or "null")


def call(function: str, /, *, select: str | None = None, **arguments: object) -> Statement:
    """Call a function of the API. `select` lists its results, if it has several.

    A dict or a list becomes JSON, and a tuple an array of text. `None` leaves a parameter's default.
    """
    given = {name: value for name, value in arguments.items() if value is not None}
    return Statement(
        _call(function, select, tuple(given), tuple(map(type, given.values()))), [*given.values()]
    )


@functools.lru_cache(256)
def _call(function: str, select: str | None, names: tuple[str, ...], kinds: tuple[type, ...]) -> str:
    pairs = (f"{name} => {_CASTS.get(kind, '%s')}" for name, kind in zip(names, kinds, strict=True))
    expression = f"ringfence.{function}({', '.join(pairs)})"
    return f"SELECT {select} FROM {expression} AS result" if select else f"SELECT {expression}::text"


def encoded(parameters: Sequence[object]) -> list[object]:
    return [_encoded(each) for each in parameters]


def _encoded(value: object) -> object:
    if value is NULL:
        return None
    if isinstance(value, _JSON_TYPES):
        return json.dumps(value)
    if isinstance(value, tuple):
        items = (str(each).replace("\\", "\\\\").replace('"', '\\"') for each in value)
        return "{" + ",".join(f'"{each}"' for each in items) + "}"
    return value


def literal(text: str) -> str:
    """Return an expression for any text. Hexadecimal digits need no quoting, whatever the driver."""
    return f"convert_from(decode('{text.encode().hex()}', 'hex'), 'UTF8')"


def savepoint(name: str) -> Statement:
    return Statement(f"SAVEPOINT {name}")


async def send_each(statements: Sequence[Statement], row_of: Callable[[Statement], Awaitable[Any]]) -> None:
    """Send a batch through a driver that cannot pipeline it."""
    for statement in statements:
        try:
            statement.row = await row_of(statement)
        except Exception:
            statement.has_failed = True
            raise
        statement.is_done = True
