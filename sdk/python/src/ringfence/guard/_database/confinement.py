"""Keeps a handler's SQL inside the guard's transaction.

The schema rejects a commit without the guard's record. It cannot reject what runs after a rollback, which
has removed every trace of the guard, so those statements must never reach the server.
"""

import inspect
import re
from collections.abc import Callable, Iterator

from ...errors import ConfigurationError
from .advisory_locks import RETAIN, unlocks

_KEYWORD = re.compile(r"\b(abort|close|commit|end|prepare|rollback)\b", re.IGNORECASE)
_ENDING = re.compile(r"(abort|commit|end|prepare transaction|rollback(?!( work| transaction)? to ))\b")
_CONTROL = re.compile(r"\b(abort|commit|end|prepare|release|rollback|savepoint)\b", re.IGNORECASE)
_TOKEN = re.compile(
    r"""--[^\r\n]* | /\*
    | [eE]'(?:[^'\\]|\\.|''|'[ \t]*[\r\n]\s*')*' | '[^']*' | "[^"]*" | (\$(?!\d)\w*\$).*?\1
    | \w[\w$]* | \S""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")

_WRITE_KEYWORD = re.compile(r"\b(copy|delete|insert|merge|truncate|update)\b", re.IGNORECASE)
_CHANGE = re.compile(r"\s*(delete|insert|merge|update)\b", re.IGNORECASE)
_IDENTIFIER = r'(?:"[^"]+"|\w[\w$]*)'
_TABLE = rf"{_IDENTIFIER}(?: \. {_IDENTIFIER})?"
_WRITE = re.compile(
    rf" (?:insert into|merge into|delete from|update)(?: only)? ({_TABLE})"
    rf"|; copy ({_TABLE})(?: \([^)]*\))? from\b"
    rf"|; truncate(?: table)? ((?:only )?{_TABLE}(?: , (?:only )?{_TABLE})*)",
    re.IGNORECASE,
)


def transaction_ended() -> ConfigurationError:
    return ConfigurationError(
        "the handler ended the guard's transaction; commit only with the `commit` method of the connection "
        "or session that the guard uses, and raise to roll back"
    )


def commit_forbidden() -> ConfigurationError:
    return ConfigurationError(
        "the handler commits inside a transaction that the application or another write has begun; leave the "
        "commit out, or if the handler has no effect outside the database, declare the route `atomic`"
    )


class Confinement:
    def __init__(self) -> None:
        self.queries = 0
        """How many queries the handler, or the ORM on its behalf, has run under the resource's lock."""
        self.ended = False
        """Whether the handler has ended the transaction, or tried to. Its write can then only fail."""
        self.closed_cursors = False
        """Whether the handler has run `CLOSE ALL`, which also closes the cursor that rejects a commit."""
        self.has_missed_unlock = False
        """Whether the handler's last advisory unlock could not run, so that its session keeps the lock."""
        self.needs_commit = True
        """Whether the handler has not committed yet, or has written since. Only SQLAlchemy needs this."""
        self.has_likely_change = False
        """Whether a statement since the last commit looks like a change. This only saves a round trip."""
        self.has_committed = False
        """Whether the guard has sent a commit of the handler's, so that a rollback cannot undo the write."""
        self.failure: Exception | None = None
        """The first error with which the guard has stopped the handler. The write fails with it."""

    def fail(self, error: Exception) -> None:
        self.failure = self.failure or error

    def raise_failure(self) -> None:
        """Fail a commit of a handler that has caught the guard's error, because nothing will be durable."""
        if self.failure:
            raise self.failure

    async def prepare(self, query: str, is_idle: bool, execute: Callable[[str], object]) -> None:
        """Check a query, and retain the advisory locks if it releases one. `execute` may be `async`."""
        if not unlocks(query):
            return self.check(query, is_idle)

        # Both steps fail if the transaction has ended or failed, as the unlock itself would.
        self.has_missed_unlock = True
        self.check(query, is_idle)
        if inspect.isawaitable(result := execute(RETAIN)):
            await result
        self.has_missed_unlock = False

    def require_open(self, is_idle: bool) -> None:
        self.ended |= is_idle
        if self.ended:
            raise transaction_ended()

    def check(self, query: str, is_idle: bool) -> None:
        """Raise if a statement of `query` would run after the end of the transaction.

        The ending statement itself may run, so that a handler can roll back and then return its own error.
        """
        self.queries += 1
        self.require_open(is_idle)
        self.has_likely_change = self.has_likely_change or bool(_CHANGE.match(query))
        for statement in _statements(query) if _KEYWORD.search(query) else ():
            if self.ended:
                raise transaction_ended()
            self.ended = bool(_ENDING.match(statement))
            self.closed_cursors |= statement == "close all"
            if self.closed_cursors and self.ended and not statement.startswith(("abort", "rollback")):
                raise transaction_ended()


def controls_transaction(query: str) -> bool:
    """Whether a statement of `query` ends the transaction, or sets or ends a savepoint."""
    return bool(_CONTROL.search(query)) and any(map(_CONTROL.match, _statements(query)))


def written_tables(query: str) -> set[str]:
    """Return the targets of a query's writes. Some may be keywords, such as the `SET` of an upsert."""
    if not _WRITE_KEYWORD.search(query):
        return set()
    tokens = (token for token in _tokens(query) if token[0] != "$" and token[-1] != "'")
    targets = _WRITE.findall(" ".join((";", *tokens)))
    return {name for groups in targets for name in re.findall(_TABLE, "".join(groups))}


def replaces_rows(query: str) -> bool:
    """Whether a query with `written_tables` can do more than insert. An upsert can."""
    return any(token.lower() in ("delete", "truncate", "update") for token in _tokens(query))


def _statements(query: str) -> Iterator[str]:
    """Yield each statement in lowercase, without comments and with one space between its tokens."""
    tokens: list[str] = []
    in_function_body = False
    for token in (*map(str.lower, _tokens(query)), ";"):
        if token != ";" or in_function_body:
            tokens.append(token)
            if tokens[0] == "create" and tokens[-2:] == ["begin", "atomic"]:
                in_function_body = True
            elif tokens[-2:] in ([";", "end"], ["atomic", "end"]):
                in_function_body = False
        elif tokens:
            yield " ".join(tokens)
            tokens = []


def _tokens(query: str) -> Iterator[str]:
    position = 0
    while token := _TOKEN.search(query, position):
        position = _end_of_comment(query, token.start()) if token[0] == "/*" else token.end()
        if not token[0].startswith(("--", "/*")):
            yield token[0]


def _end_of_comment(query: str, start: int) -> int:
    depth = 0
    for delimiter in _COMMENT_DELIMITER.finditer(query, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return len(query)
