"""The habits, their results without a guard, and every deliberate difference under one."""

from dataclasses import KW_ONLY, dataclass, field
from fnmatch import fnmatch
from typing import Literal

Caller = Literal["person", "agent"]


@dataclass(frozen=True)
class Rows:
    """An order and its children. The defaults are the state before the request."""

    text: str = "old"
    tags: tuple[str, ...] = ("taken",)
    fees: int = 0
    numbers: tuple[int, ...] = ()
    """The numbers of all orders, in ascending order."""


@dataclass(frozen=True)
class Result:
    rows: Rows
    status: int = 200
    body: object = field(default_factory=dict)
    """The JSON, or the code of a guard's error, or `None` after a 500."""


@dataclass(frozen=True)
class Difference:
    services: str
    """Patterns for the services' names, separated by spaces."""
    callers: tuple[Caller, ...]
    result: Result
    reason: str


@dataclass(frozen=True)
class Habit:
    name: str
    handler: str
    result: Result
    _: KW_ONLY
    differences: tuple[Difference, ...] = ()
    services: str = "*"
    """Patterns for the services whose stack allows the habit."""
    has_rival: bool = False
    """Whether a person sends the same request for another order while the handler is in `pause(id)`."""
    if_match: str | None = None
    """The header that a person sends. An agent always sends the guard's version."""
    seen: str | None = None
    """The text that a task must read after the response."""

    def result_for(self, service: str, caller: Caller) -> Result:
        stated = (each for each in self.differences if caller in each.callers)
        return next((each.result for each in stated if matches(service, each.services)), self.result)


def matches(service: str, patterns: str) -> bool:
    return any(fnmatch(service, pattern) for pattern in patterns.split())


EDITED = Result(Rows("new"))
NUMBERED = Result(Rows(numbers=(1, 2)))
MARKED = Difference(
    "*",
    ("agent",),
    Result(Rows(), 500, None),
    "The guard could not check the helper's statement or roll it back, so the database rejects it.",
)
ABORTED = Difference(
    "rust/*",
    ("person", "agent"),
    Result(Rows(), 500, None),
    "`Writer` takes an explicit transaction, which a failed statement aborts. It must not report a success.",
)

HABITS = (
    Habit("edit", "Sets the text to `new`.", EDITED),
    Habit("empty", "Sends no statement, like a PATCH without fields.", Result(Rows())),
    Habit("read_only", "Reads the order, and finds nothing to change.", Result(Rows())),
    Habit(
        "next_number",
        "On one connection, calls `pg_advisory_lock(7)`. In a transaction, gives the order the highest "
        "number of any order plus 1, or 1. Commits, calls `pg_advisory_unlock(7)`, and then `pause(id)`.",
        NUMBERED,
        has_rival=True,
    ),
    Habit(
        "next_number_autocommit",
        "The same as `next_number`, without a transaction.",
        NUMBERED,
        has_rival=True,
    ),
    Habit(
        "ignored_failure",
        "Sets the text to `new`. Then inserts the tag `taken`, and ignores the duplicate key.",
        EDITED,
        differences=(ABORTED,),
    ),
    Habit(
        "caught_duplicate",
        "Inserts the tag `taken`, catches the duplicate key, and inserts the tag `other` instead.",
        Result(Rows(tags=("other", "taken"))),
        differences=(ABORTED,),
    ),
    Habit(
        "nested",
        "In a transaction, sets the text to `new`. A nested transaction inserts the tags `inner` and "
        "`taken`, and fails. The outer one catches that, inserts the tag `outer` and commits.",
        Result(Rows("new", ("outer", "taken"))),
    ),
    Habit(
        "rolled_back",
        "Sets the text to `new` in a transaction, and rolls it back. Then inserts the tag `after`.",
        Result(Rows(tags=("after", "taken"))),
    ),
    Habit(
        "error_after_commit",
        "Sets the text to `new`, commits, and responds with 422.",
        Result(Rows("new"), 422),
        differences=(
            Difference(
                "rust/*",
                ("person", "agent"),
                Result(Rows(), 422),
                "`Writer` commits its explicit transaction only after a success.",
            ),
        ),
    ),
    Habit(
        "pool_helper",
        "Reads the order. A helper then inserts a fee through the pool, and not the handler's handle.",
        Result(Rows(fees=1)),
        differences=(MARKED,),
    ),
    Habit(
        "pool_function",
        "The same as `pool_helper`, but the helper runs `SELECT take_fee(id)`.",
        Result(Rows(fees=1)),
        differences=(MARKED,),
    ),
    Habit(
        "delayed_read",
        "Sets the text to `new` in a transaction, rolls it back and responds with 422. After the response, a "
        "task that it has started reads the text, from the handler's source if the stack allows it.",
        Result(Rows(), 422),
        seen="old",
    ),
    Habit(
        "own_if_match",
        'Responds with 412 if the request has an `If-Match` other than `W/"old"`. Otherwise acts as `edit`.',
        EDITED,
        if_match='W/"old"',
        differences=(
            Difference(
                "typescript/* rust/*",
                ("agent",),
                Result(Rows(), 412),
                "The handler sees an agent's `If-Match`, because it may require that header.",
            ),
        ),
    ),
    Habit(
        "inner_route",
        "Inserts the tag `outer`. Then calls the guarded handler of `edit`, as a PATCH may call the PUT.",
        Result(Rows("new", ("outer", "taken"))),
        services="python/django_* python/fastapi_*",
    ),
    Habit(
        "controller_method",
        "The same as `edit`, as a method of a class whose instance is a dependency and holds the connection.",
        EDITED,
        services="python/fastapi_*",
    ),
    Habit(
        "service_object",
        "The same as `edit`, but the handler has only a service, into which the connection is injected.",
        EDITED,
        services="python/fastapi_*",
    ),
    Habit(
        "blocking_in_async",
        "An `async def` that reads the request's body, and then acts as `edit` on a synchronous connection.",
        EDITED,
        services="python/fastapi_*",
    ),
)
