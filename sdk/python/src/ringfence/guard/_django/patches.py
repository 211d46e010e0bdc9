"""Every change that the guard makes to Django and Django REST framework."""

import functools
import importlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal

import psycopg
from django.core.handlers.base import BaseHandler
from django.db import DatabaseError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.creation import BaseDatabaseCreation
from django.http import HttpRequest

from ..._common.log import guard_log as log
from .._common.overrides import overridden, require_names
from .._database.commit_counts import counting, current_count
from .._database.commits import Commits
from .._database.confinement import Confinement, controls_transaction, written_tables
from .._database.coroutines import run_blocking
from .._database.database import is_idle
from .._database.psycopg_patches import Unchecked, text_of
from .._database.savepoints import Savepoints

if TYPE_CHECKING:
    from rest_framework.views import APIView

# The attribute of a connection whose handler expects autocommit.
_AUTOCOMMIT = "x_ringfence_autocommit"
# The attribute of a connection with the `ManualTransactions` of its handler.
_MANUAL = "x_ringfence_manual"
# The attribute of a request with the function to call after its authentication.
_AUTHENTICATED = "x_ringfence_authenticated"
_STATEMENT = "SAVEPOINT ringfence_statement"
# `SET CONSTRAINTS ALL` would include the guard's own, which must wait for the real commit. A name selects all
# the constraints that have it in one schema.
_DEFERRED_CONSTRAINTS = """
    SELECT string_agg(name, ', ') FROM (
        SELECT connamespace::regnamespace || '.' || quote_ident(conname) AS name FROM pg_catalog.pg_constraint
        WHERE connamespace IN (SELECT oid FROM pg_catalog.pg_namespace
            WHERE nspname = ANY (current_schemas(false)) AND nspname <> 'ringfence')
        GROUP BY connamespace, conname HAVING bool_and(condeferred)) AS deferred"""


def require_patchable(connection: BaseDatabaseWrapper) -> None:
    require_names("Django", connection, "atomic_blocks", "needs_rollback", "run_on_commit", "savepoint_ids")
    require_names("Django", transaction, "Atomic", "get_connection", "mark_for_rollback_on_error")
    require_names("Django", transaction.atomic(), "_from_testcase", "durable", "using")


def in_test_case(connection: BaseDatabaseWrapper) -> bool:
    return any(block._from_testcase for block in vars(connection)["atomic_blocks"])


class ManualTransactions:
    """Stands in for the methods of manual transaction management, which Django forbids in `atomic`."""

    def __init__(self, connection: BaseDatabaseWrapper, commits: Commits, expects_autocommit: bool) -> None:
        _wrap_atomic()
        self._connection = connection
        self._commits = commits
        self._confinement = commits.confinement
        self._sql = Unchecked(connection.connection)
        self._savepoints = Savepoints(self._sql, commits, lambda: not connection.connection.closed)
        self._expects_autocommit = expects_autocommit
        self._outer_blocks = len(connection.savepoint_ids)
        self._savepoint: str | None = None
        self._committed_hooks = 0
        self._set_autocommit(connection.settings_dict["AUTOCOMMIT"])

    def attributes(self) -> dict[str, object]:
        return {
            "commit": self._commit,
            "rollback": self._rollback,
            "set_autocommit": self._set_autocommit,
            # `atomic(durable=True)` fails if it finds an enclosing block here.
            "atomic_blocks": [it for it in vars(self._connection)["atomic_blocks"] if it._from_testcase],
            _MANUAL: self,
        }

    def is_at_depth(self, blocks: int) -> bool:
        """Whether the handler is in autocommit mode and in so many `atomic` blocks, which are not doomed."""
        if self._savepoint or not self._expects_autocommit or self._connection.needs_rollback:
            return False
        return len(self._connection.savepoint_ids) == self._outer_blocks + blocks

    @property
    def checkpoint(self) -> str:
        return "; ".join(self._commits.checkpoint())

    def commit_block(self) -> None:
        self._confinement.raise_failure()
        if self._commits.has_own_blocks:
            self._confinement.require_open(is_idle(self._connection.connection))
            with self._connection.wrap_database_errors:
                run_blocking(self._savepoints.check())

    def prepare_commit(self) -> bool:
        """Return whether an explicit commit is real. If so, `commit_prepared` must follow."""
        with self._connection.wrap_database_errors:
            return run_blocking(self._commits.prepare(self._sql))

    def commit_prepared(self) -> None:
        connection = self._connection
        with connection.wrap_database_errors:
            run_blocking(self._commits.commit_prepared(self._sql))

        # A hook that ran now would be part of the guarded write, so it waits for the end, whatever that is.
        self._commits.hooks = [hook for _, hook, *_ in connection.run_on_commit]
        if autocommit := getattr(connection, _AUTOCOMMIT, None):
            autocommit.begin()

    def commit_saved_rows(self) -> None:
        self._rollback()
        if not self._connection.needs_rollback and self.prepare_commit():
            self.commit_prepared()

    def execute(self, plain: Callable[..., object], query: object, *arguments: object) -> object:
        """Check a write that would commit by itself, unless `_Autocommit` does."""
        result = plain(query, *arguments)
        is_unchecked = self.is_at_depth(0) and not hasattr(self._connection, _AUTOCOMMIT)
        if is_unchecked and written_tables(text_of(query, self._connection.connection)):
            self.commit_block()
        return result

    @contextmanager
    def flagging_for_rollback(self, plain: AbstractContextManager[None]) -> Iterator[None]:
        """The guard's rejection must not doom the transaction, or the view could not release its locks."""
        try:
            yield
        except Exception:
            with nullcontext() if self._confinement.failure else plain:
                raise

    def _set_autocommit(self, autocommit: bool, **_: object) -> None:
        # In autocommit mode, the handler takes each of its statements for committed.
        if autocommit:
            self._savepoint = None
        elif not self._savepoint:
            self._set()

    def _commit(self) -> None:
        if len(self._connection.savepoint_ids) > self._outer_blocks:
            self._connection.validate_no_atomic_block()
        if not (self._savepoint or self.is_at_depth(0)):
            return

        try:
            is_real = self.prepare_commit()
        except DatabaseError:
            if not self._confinement.failure:
                self._rollback()  # A deferred constraint has failed the commit.
            raise

        if self._savepoint and not is_real:
            self._connection.savepoint_commit(self._savepoint)
        try:
            self.commit_prepared() if is_real else self.commit_block()
        finally:
            if self._savepoint and not self._confinement.ended:
                self._set()

    def _rollback(self) -> None:
        if self._savepoint:
            log.debug("the handler's rollback returns to its savepoint")
            self._connection.set_rollback(False)
            self._connection.savepoint_rollback(self._savepoint)
            del self._connection.run_on_commit[self._committed_hooks :]

    def _set(self) -> None:
        self._savepoint = self._connection.savepoint()
        self._committed_hooks = len(self._connection.run_on_commit)


@contextmanager
def taking_commits(
    connection: BaseDatabaseWrapper, commits: Commits, expects_autocommit: bool
) -> Iterator[None]:
    manual = ManualTransactions(connection, commits, expects_autocommit)
    with overridden(connection, **manual.attributes()), connection.execute_wrapper(manual.execute):
        yield


def commit_saved_rows(connection: BaseDatabaseWrapper) -> None:
    getattr(connection, _MANUAL).commit_saved_rows()


class _Autocommit:
    """Gives a savepoint to each statement or outermost `atomic` block that would commit by itself.

    A failure then undoes only that part. Its end checks the deferred constraints, such as foreign keys, and
    raises the guard's rejection of its changes.
    """

    def __init__(self, connection: BaseDatabaseWrapper, confinement: Confinement) -> None:
        self._connection = connection
        self._confinement = confinement
        self._outer_blocks = len(connection.savepoint_ids)
        self._plain_set_autocommit = connection.set_autocommit
        self._is_manual = False
        self._checkpoint: str = getattr(connection, _MANUAL).checkpoint
        self._constraints: str | None = self._run(_DEFERRED_CONSTRAINTS).fetchall()[0][0]

    def is_at_depth(self, blocks: int) -> bool:
        """Whether the handler is in so many `atomic` blocks, and in no manual or doomed transaction."""
        if self._is_manual or self._connection.needs_rollback:
            return False
        return len(self._connection.savepoint_ids) == self._outer_blocks + blocks

    def begin(self) -> None:
        """Call this in each transaction of the guard."""
        if not self._is_manual:
            self.set_constraints("IMMEDIATE")

    def set_constraints(self, mode: Literal["DEFERRED", "IMMEDIATE"]) -> None:
        if self._constraints:
            self._run(f"SET CONSTRAINTS {self._constraints} {mode}")

    def commit_block(self) -> None:
        self._confinement.raise_failure()
        self.set_constraints("IMMEDIATE")
        self._run(self._checkpoint)

    def set_autocommit(self, autocommit: bool, **_: object) -> None:
        # This comes first, so that a rollback to the handler's savepoint does not undo it.
        self.set_constraints("IMMEDIATE" if autocommit else "DEFERRED")
        self._plain_set_autocommit(autocommit)
        self._is_manual = not autocommit

    def execute(self, plain: Callable[..., object], query: object, *arguments: object) -> object:
        text = text_of(query, self._connection.connection)
        # Releasing our savepoint would also release one that the statement sets.
        if not self.is_at_depth(0) or controls_transaction(text):
            return plain(query, *arguments)

        self._run(_STATEMENT)
        try:
            result = plain(query, *arguments)
            # A read never raises the rejection, because it may have taken a lock that the view must release.
            if is_write := bool(written_tables(text)):
                self._confinement.raise_failure()
                self._run(f"{self._checkpoint}; RELEASE {_STATEMENT}")
        except Exception as error:
            if not self._connection.connection.closed:
                log.debug("undoing only the statement that raised %s, as in autocommit", type(error).__name__)
                self._run(f"ROLLBACK TO {_STATEMENT}; RELEASE {_STATEMENT}")
            raise
        if not is_write:
            self._run(f"RELEASE {_STATEMENT}")
        return result

    def _run(self, statement: str) -> psycopg.Cursor[Any]:
        driver: psycopg.Connection[Any] = self._connection.connection
        with self._connection.wrap_database_errors:
            return driver.execute(statement, prepare=False)


@contextmanager
def imitating_autocommit(connection: BaseDatabaseWrapper, confinement: Confinement) -> Iterator[None]:
    _wrap_atomic()
    autocommit = _Autocommit(connection, confinement)
    autocommit.begin()
    with (
        overridden(connection, set_autocommit=autocommit.set_autocommit, **{_AUTOCOMMIT: autocommit}),
        connection.execute_wrapper(autocommit.execute),
    ):
        yield


def _autocommit_at(depth: int, using: str | None) -> _Autocommit | None:
    autocommit: _Autocommit | None = getattr(transaction.get_connection(using), _AUTOCOMMIT, None)
    return autocommit if autocommit and autocommit.is_at_depth(depth) else None


def _manual_at(depth: int, using: str | None) -> ManualTransactions | None:
    manual: ManualTransactions | None = getattr(transaction.get_connection(using), _MANUAL, None)
    return manual if manual and manual.is_at_depth(depth) else None


def _committer_of_block(using: str | None) -> _Autocommit | ManualTransactions | None:
    """Return the stand-in for the commit, if the block that is ending would commit without the guard."""
    return _autocommit_at(1, using) or _manual_at(1, using)


@functools.cache
def _wrap_atomic() -> None:
    """Keep the ORM from dooming the guard's transaction. Outside an agent's handler, this changes nothing."""
    plain_enter, plain_exit = transaction.Atomic.__enter__, transaction.Atomic.__exit__
    plain_flag = transaction.mark_for_rollback_on_error

    def enter_block(block: transaction.Atomic) -> None:
        if not (autocommit := _autocommit_at(0, block.using)):
            return plain_enter(block)

        # The ORM's own blocks have `savepoint=False`. Threads can share a block, so it must stay unchanged.
        log.debug("the handler's outermost `atomic` block gets a savepoint")
        plain_enter(transaction.Atomic(block.using, True, vars(block)["durable"]))
        try:
            autocommit.set_constraints("DEFERRED")
        except Exception as failure:
            plain_exit(block, type(failure), failure, None)
            raise

    def exit_block(
        block: transaction.Atomic,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if kind is not None or not (committer := _committer_of_block(block.using)):
            return plain_exit(block, kind, error, traceback)

        # Only a durable block is an explicit commit, or most views with two saves could be half applied.
        manual = _manual_at(1, block.using) if vars(block)["durable"] else None
        try:
            committer.commit_block()
            is_real = bool(manual and manual.prepare_commit())
        except Exception as failure:
            plain_exit(block, type(failure), failure, None)
            raise
        plain_exit(block, None, None, None)
        if manual and is_real:
            manual.commit_prepared()

    def flag_for_rollback(using: str | None = None) -> AbstractContextManager[None]:
        if _autocommit_at(0, using):
            return nullcontext()
        manual = _manual_at(0, using)
        return manual.flagging_for_rollback(plain_flag(using)) if manual else plain_flag(using)

    for target, name, wrapper in (
        (transaction.Atomic, "__enter__", enter_block),
        (transaction.Atomic, "__exit__", exit_block),
        (transaction, "mark_for_rollback_on_error", flag_for_rollback),
    ):
        setattr(target, name, wrapper)


@functools.cache
def count_durable_blocks() -> None:
    """For a person, count only the blocks whose commit would be real for an agent, and not their hooks."""
    plain_exit = transaction.Atomic.__exit__

    def exit_block(block: transaction.Atomic, kind: type[BaseException] | None, *error: Any) -> None:
        if not (count := current_count()):
            return plain_exit(block, kind, *error)

        connection = transaction.get_connection(block.using)
        has_failed = kind is not None or connection.needs_rollback
        with counting(None):
            plain_exit(block, kind, *error)

        if connection.in_atomic_block:
            return
        if has_failed:
            count.note_rollback(connection.connection)
        elif vars(block)["durable"]:
            count.note_commit(connection.connection)

    transaction.Atomic.__exit__ = exit_block  # type: ignore[method-assign]


@functools.cache
def around_requests(
    wrap: Callable[[Callable[..., Any]], object], wrap_async: Callable[[Callable[..., Any]], object]
) -> None:
    """Surround all middleware. Under ASGI, a receiver of `request_started` has a context of its own."""
    require_names("Django", BaseHandler, "get_response", "get_response_async")
    for name, wrapper in (("get_response", wrap), ("get_response_async", wrap_async)):
        setattr(BaseHandler, name, wrapper(getattr(BaseHandler, name)))


@functools.cache
def around_consumers(wrap: Callable[[Callable[..., Any]], object]) -> None:
    """Surround each consumer of Channels, which runs after the middleware that authenticates."""
    kind = importlib.import_module("channels.consumer").AsyncConsumer
    kind.__call__ = wrap(kind.__call__)


def after_authentication(request: HttpRequest, admits: Callable[[object], bool]) -> None:
    """Make a view of Django REST framework ask `admits` between its permission checks and its handler."""
    wrap_rest_framework()
    setattr(request, _AUTHENTICATED, admits)


@functools.cache
def wrap_rest_framework() -> None:
    """Authenticating in the middleware instead would spend a single-use token, or consume the body."""
    from rest_framework import exceptions, views

    require_names("Django REST framework", views.APIView, "initial", "initialize_request")
    plain_initialize = views.APIView.initialize_request

    def initialize_request(
        view: "APIView", request: HttpRequest, /, *args: object, **params: object
    ) -> object:
        # The instance's method is wrapped, because a subclass may authenticate in its own `initial`.
        plain_initial = view.initial

        def initial(authenticated: Any, /, *args: object, **params: object) -> None:
            plain_initial(authenticated, *args, **params)
            if not getattr(request, _AUTHENTICATED)(authenticated):
                raise exceptions.PermissionDenied

        if hasattr(request, _AUTHENTICATED):
            vars(view)["initial"] = initial
        return plain_initialize(view, request, *args, **params)

    log.debug("wrapping Django REST framework's views to check the writes to undeclared routes")
    views.APIView.initialize_request = initialize_request  # type: ignore[method-assign,assignment]


@functools.cache
def before_test_database_changes(call: Callable[[], None]) -> None:
    """Call a function before a test database is created or dropped, for which Django has no signal."""

    def preceded(method: Callable[..., object]) -> Callable[..., object]:
        @functools.wraps(method)
        def wrapper(*args: object, **options: object) -> object:
            call()
            return method(*args, **options)

        return wrapper

    names = ("create_test_db", "destroy_test_db")
    require_names("Django", BaseDatabaseCreation, *names)
    for name in names:
        setattr(BaseDatabaseCreation, name, preceded(getattr(BaseDatabaseCreation, name)))
