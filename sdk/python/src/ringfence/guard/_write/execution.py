"""One write, from admission to commit. The SQL functions make every decision about the grant."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, TypeVar

import psycopg

from ..._common.log import guard_log as log
from ..._common.time import seconds
from ...errors import ConfigurationError
from .._cluster.activity import Activity
from .._cluster.receipts import MAX_CHANGED_FIELDS, TOPIC, receipt_of_attempt
from .._cluster.revocations import Revocations
from .._common.messages import (
    POSITION_HEADER,
    RESOURCE_HEADER,
    FailedResponse,
    Response,
    split_status,
    version_headers,
)
from .._common.rejection import ConflictWithoutWrite, Json, Rejection, from_verdict, is_about_positions
from .._database.caught_errors import current_write, owning_rejections, raising_caught_errors
from .._database.commits import Commits, Mode, Statements
from .._database.confinement import transaction_ended
from .._database.connection import Source, transact
from .._database.coroutines import entered, resolved, run_blocking
from .._database.database import Database, is_idle
from .._database.driver_tags import patch_drivers
from .._database.drivers import (
    SUPPORTED,
    is_disconnection,
    raised_rejection,
    transient_rejection,
    watching_sessions,
)
from .._database.setup import DatabaseCheck
from .._database.statements import NULL, Statement, call
from .._database.tags import Watch, request_tag, unwatched, watching
from .._route.route import position_check
from . import protected_tables as protection
from .attempt import Attempt
from .inner_routes import OpenWrite, accepting_inner_routes
from .recent import RecentWrites
from .repeated_commits import REJECTED_CHANGES, undecided_name
from .replays import READS_HEADER, storable, stored_response
from .rollback_hook import RollbackHook
from .warnings import RouteWarnings
from .write import Write

T = TypeVar("T")

_ADMISSION = "verdict::text, handle, current_setting('role')"
_DRY_RUN_MEMBERS = ("covers", "further_actions", "summary")
UNKNOWN_RECEIPT = {"to_state": "unknown", "status": 409, "error": "outcome_unknown"}


@dataclass
class Services:
    """The parts of a guard that its writes use."""

    source: Source
    settings: Json
    has_receipts: bool
    recent: RecentWrites
    database_check: DatabaseCheck
    on_rollback: Callable[[Any], object] | None = None
    warnings: RouteWarnings = field(default_factory=RouteWarnings)
    revocations: Revocations = field(default_factory=Revocations)
    activity: Activity = field(default_factory=Activity)
    read_headers: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    """The undeclared headers that handlers have read, by the resource and action of their route."""
    uses_positions: bool = False
    test_database: Callable[[], Database | None] | None = None
    """Returns the connection of a test that runs in one transaction, whose locks would block any other."""

    def transact(self, work: Callable[[Database], Coroutine[Any, Any, T]]) -> T:
        """Commit `work` independently of the application's transaction. Blocks."""
        if self.test_database and (db := self.test_database()):
            with db.atomic():
                return run_blocking(work(db))
        return transact(self.source, work)


class _PreviewEnded(Exception):
    """Rolls back a preview."""


class _Replayed(Exception):
    """Keeps a replay from committing what the application has done before it."""

    def __init__(self, response: Response) -> None:
        self.response = response


class ErrorResponse(Exception):
    """Rolls back a handler that returned an error instead of raising one."""

    def __init__(self, response: Response) -> None:
        self.response = response
        self.status_code = response.status


class Execution:
    def __init__(
        self,
        services: Services,
        db: Database,
        attempt: Attempt,
        handler: Callable[[Write], Any],
        commit: bool,
    ) -> None:
        self._services = services
        self._db = db
        self._attempt = attempt
        self._handler = handler
        self._commits = commit
        undecided = undecided_name(attempt.route, attempt.request.method, attempt.request.declared.handler)
        self._arguments: Json = {"undecided_route": undecided, **services.settings}
        """The arguments of `begin_write`, besides those of the attempt."""
        self._write = Write(attempt, db.native)
        self._verdict: Json | None = None
        self._finished = False
        self._has_used_transaction = False
        self._last: Statement | None = None
        self._replay_fields: Json = {}
        self._rollback_hook = RollbackHook(services.on_rollback, attempt.request)
        self._outer: Execution | None = current_write()
        self._own_commits = Commits(
            self._write._confinement,
            self._commit_mode(),
            has_own_blocks=attempt.route.protected or bool(attempt.route.atomic),
            checks_positions=bool(position_check(attempt.route)) and not attempt.route.effect,
            has_own_checks=not attempt.route.protected or attempt.preview or bool(attempt.route.effect),
            before=self._before_checks,
            after=self._before_commit,
            is_own_call=lambda: current_write() in (self, None),
            idle_timeout=_idle_timeout_of(attempt),
        )

    @property
    def _handle(self) -> str:
        assert self._own_commits.handle
        return self._own_commits.handle

    def _enclosing(self) -> "Execution | None":
        """Return the write in whose transaction this one runs."""
        return self._outer if self._outer and self._outer._db.native is self._db.native else None

    def _commit_mode(self) -> Mode:
        outer = self._enclosing()
        if self._attempt.route.atomic or self._db.in_test_case():
            return "savepoint"
        if outer:
            return "savepoint" if outer._own_commits.mode == "savepoint" else "forbidden"
        return "real" if self._commits else "forbidden"

    async def run(self) -> Response:
        try:
            # If another handler has made this write, it is still a guarded one.
            with unwatched(), owning_rejections(self):
                return await (self._preview() if self._attempt.preview else self._run())
        except ErrorResponse as error:
            return error.response
        finally:
            self._services.activity.note_receipt(is_committed=self._commits)
            await self._rollback_hook.call_if_due(self._finished, self._on_own_connection)

    async def _run(self) -> Response:
        try:
            response = await self._execute()
        except asyncio.CancelledError as error:
            # The application's connection may be in the middle of a statement.
            recording = self._on_own_connection(self._recorder(error))
            with suppress(Exception):
                # An async Django view is canceled in a thread without an event loop.
                await (asyncio.shield(recording) if self._db.is_async else recording)
            raise
        except _Replayed as replay:
            await self._record(self._record_replay)
            return replay.response
        except Exception as error:
            # A handler that has only read through the guard's transaction had nothing to save.
            if isinstance(error, ConflictWithoutWrite) and not self._has_used_transaction:
                await self._record(self._record_unknown)
                raise _unexplained_change(self._attempt.resource) from error
            await self._after_failure(error)
            raise
        if self._finished:
            self._rollback_hook.is_due = False
            self._note_commit()
        return response

    async def _execute(self) -> Response:
        async with self._transaction(is_write=True):
            replay = await self._admit(self._db)
            if replay and self._db.has_earlier_work:
                raise _Replayed(replay)
            response = replay or await self._apply()
        return replay or self._completed(response)

    @asynccontextmanager
    async def _transaction(self, is_write: bool = False) -> AsyncIterator[None]:
        db = self._db
        # A failure discards the earlier work too, so the handler's own savepoint is enough.
        is_outermost = not db.in_transaction() or (db.has_earlier_work and self._own_commits.has_own_blocks)
        async with self._raising_rejections():
            if is_write and is_outermost and self._commits and not self._outer:
                async with db.outermost():
                    yield
                return
            async with entered(db.atomic()):
                yield
            if self._commits:
                await db.commit()

    @asynccontextmanager
    async def _raising_rejections(self) -> AsyncIterator[None]:
        try:
            yield
        except Exception as error:
            self._db.has_write = False
            self._set_tag(has_ended=False)
            if self._last and self._last.has_failed:
                self._finished = False
            if not (rejection := raised_rejection(error)):
                raise
            # Even if the commit has raised it, nothing was applied.
            self._finished = False
            if "summary" in rejection.problem:
                self._add_claim_members(rejection)
            raise rejection from error

    def _set_tag(self, has_ended: bool) -> None:
        """The request's tag ends with its commit, so that hooks and background tasks can write."""
        if (tag := request_tag()) and self._finished and not (self._outer or self._attempt.preview):
            tag.has_ended = has_ended

    async def _on_own_connection(self, work: Callable[[Database], Coroutine[Any, Any, T]]) -> T:
        return await self._db.blocking(lambda: self._services.transact(work))

    async def _commit_failover(self) -> None:
        """Until the failover's time is committed, no grant counts as renewed after it."""
        if self._verdict and self._verdict.get("failover"):
            await self._on_own_connection(self._fail)

    def _note_commit(self) -> None:
        def note() -> None:
            self._services.recent.committed_by(self._attempt.grant["principal"], self._attempt.key)

        if self._commits:
            note()
        else:
            self._db.on_commit(note)

    async def _preview(self) -> Response:
        attempt, refused = self._attempt, None
        try:
            with suppress(_PreviewEnded):
                async with self._raising_rejections(), entered(self._db.atomic()):
                    if not await self._admit(self._db) and not attempt.route.effect:
                        await self._apply()
                    raise _PreviewEnded
        except Rejection as rejection:
            await self._commit_failover()
            if (seen := self._add_details(rejection)) is not None:
                async with entered(self._db.atomic()):
                    _add_changed_fields(rejection, await self._fail(self._db, seen_version=seen))
            refused = rejection.problem
        # The seal of a summary is only valid for the admitted command.
        if not (refused and "summary" in refused):
            attempt.add_read_headers()
        version = self._write.previous_version
        body: Json = {
            "command": attempt.full_command,
            "fingerprint": attempt.fingerprint,
            "resource": attempt.resource,
            "action": attempt.route.action,
            **attempt.claim_members(),
            **{name: refused[name] for name in _DRY_RUN_MEMBERS if refused and name in refused},
            "version": version and str(version),
            "refused": refused,
        }
        response = Response.json(body)
        response.headers["cache-control"] = "no-store"
        return with_outcome(response, "previewed")

    async def _admit(self, db: Database) -> Response | None:
        """Claim the idempotency key, or return the stored response of an earlier write."""
        # An effect's handler runs in a later transaction, for which `is_latest` would be out of date.
        route = self._attempt.route
        expected = None if route.effect or route.protected else self._attempt.expected
        version = min(expected.versions, default=0) if expected else None
        await self._attempt.conceal_secrets(db)
        if outer := self._enclosing():
            outer._write._confinement.check("", is_idle=False)
        arguments = self._attempt.arguments(self._services.uses_positions) | self._arguments
        begin = call("begin_write", select=_ADMISSION, **arguments, own_version=version)
        await db.send(begin, *(() if route.effect else self._opening()))
        verdict = begin.json
        _, self._own_commits.handle, self._own_commits.role = begin.row
        is_other_command = verdict.get("error") == "fingerprint_conflict" and not verdict.get("other_account")
        if is_other_command and await self._attempt.match_record(db):
            return await self._admit(db)
        self._verdict = verdict = self._services.revocations.overrule(self._attempt, verdict)
        # Any other verdict holds whatever the actions are, and may describe an earlier write with this key.
        if self._attempt.failure and (
            verdict["verdict"] == "permitted" or verdict.get("error", "").startswith("approval_")
        ):
            raise self._attempt.failure
        if route.protected:
            self._adopt_comparison(verdict)
        if verdict["verdict"] == "permitted":
            self._write._version_floor = verdict.get("version_floor", 0)
            return None
        if verdict["verdict"] != "done":
            raise self._rejection_for(verdict)

        response = stored_response(verdict, self._attempt.route_digest)
        if not self._attempt.undeclared.matches(dict(verdict["headers"]).get(READS_HEADER, "")):
            detail = "the idempotency key was used with other values of the handler's headers; use a new key"
            raise Rejection("fingerprint_conflict", detail)
        # On a protected route, a stored response can have a created row's version without its name.
        if response.status < 400 and (route.versioned or not route.protected):
            self._name_resource(response)
        self._omit_collection(response)
        self._replay_fields = result_fields(response, verdict["state"])
        await self._add_receipt(db, "replayed", **self._replay_fields)
        return with_outcome(response, verdict["outcome"])

    def _opening(self) -> list[Statement]:
        commits = self._own_commits
        return commits.opening(commits.has_own_blocks and self._db.has_handler_savepoint)

    async def _record_replay(self, db: Database) -> None:
        await self._fail(
            db, claims=self._attempt.grant, receipt=self._receipt("replayed", **self._replay_fields)
        )

    async def _record_unknown(self, db: Database) -> None:
        """The handler may have made the conflicting change itself, and a retry would make it again."""
        receipt = self._receipt("accepted", **UNKNOWN_RECEIPT)
        await self._fail(db, "unexplained", claims=self._attempt.grant, receipt=receipt)

    def _rejection_for(self, verdict: Json) -> Rejection:
        rejection = from_verdict(verdict)
        # A verdict names only another resource than the route's, which no approval of this command covers.
        if rejection.code == "approval_required" and "resource" not in verdict:
            self._add_claim_members(rejection)
        return rejection

    def _add_claim_members(self, rejection: Rejection) -> None:
        """The `covers` and `further_actions` of a dry run already include the declared ones."""
        attempt = self._attempt
        members = {"action": attempt.route.action, "command": attempt.full_command, **attempt.claim_members()}
        rejection.problem.update(members | rejection.problem)

    def _name_resource(self, response: Response) -> None:
        if not self._attempt.route.creates:
            response.headers.setdefault(RESOURCE_HEADER, self._attempt.resource)

    def _omit_collection(self, response: Response) -> None:
        """Name no resource after a create that made none, or several."""
        if self._attempt.route.creates and "ringfence-version" not in response.headers:
            response.headers.pop(RESOURCE_HEADER, None)

    def _adopt_comparison(self, verdict: Json) -> None:
        """Take the database's comparison of the version for the handler's."""
        if verdict["verdict"] == "permitted":
            protection.require_table(self._attempt, verdict)
        if verdict.get("protected"):
            # This also explains a weak ETag, and reports a preview that has no version.
            self._write.check_version(verdict["version"])

    async def _apply(self) -> Response:
        try:
            return await self._handle_and_store()
        except BaseException:
            # A rollback does not release a session's locks, so a pool would keep this one forever.
            if self._write._confinement.has_missed_unlock:
                log.warning("closing a connection, because its handler could not release an advisory lock")
                await self._db.disconnect()
            raise

    async def _handle_and_store(self) -> Response:
        assert self._verdict
        attempt, write, response = self._attempt, self._write, await self._run_handler()
        write._confinement.require_open(is_idle(await self._db.driver_connection()))
        if attempt.route.protected:
            # The database replaces this name by that of a created resource, which a replay cannot derive.
            response.headers.setdefault(RESOURCE_HEADER, attempt.resource)
        else:
            await self._check_own_version(response)
        if position := self._verdict.get("position"):
            response.headers[POSITION_HEADER] = position

        self._last = last = await self._last_statement(response)
        # After a missed unlock, a rejection must close the connection while the write still has it.
        if write._confinement.has_missed_unlock or not await self._db.send_with_commit(last):
            await self._db.send(last)
        if self._verdict.get("tracked") and self._db.in_test_case():
            await self._db.send(call("leave_write"))
        if self._commits and not attempt.preview:
            await self._rollback_hook.note_transaction(self._db)

        self._finished = self._db.has_write = True
        self._set_tag(has_ended=True)
        return response

    async def _last_statement(self, response: Response, **receipt: Any) -> Statement:
        """Return the call that checks the write, and stores its record and its receipt."""
        attempt, write = self._attempt, self._write
        fields = write.changed_fields[:MAX_CHANGED_FIELDS]
        # The handler may have returned the response of a nested write.
        for name in protection.CHANGE_HEADERS.values():
            response.headers.pop(name, None)
        if attempt.route.protected:
            response.headers.setdefault("cache-control", "no-transform")
        is_deletion = attempt.request.method == "DELETE" and attempt.expected and write.version is None
        own: Json = {"version": write.version, "fields": fields, "is_deletion": bool(is_deletion) or None}
        stored: Json = {
            name: NULL if value is None else value for name, value in self._storable(response).items()
        }
        return call(
            "finish_write",
            handle=self._handle,
            **stored,
            receipt=self._receipt(
                "completed", changed_fields=fields, **result_fields(response, "succeeded"), **receipt
            ),
            reference=receipt.get("provider_reference"),
            now_unix_ms=self._arguments.get("now_unix_ms"),
            **({} if attempt.route.protected else own),
        )

    def _completed(self, response: Response) -> Response:
        """Call this after the transaction, because the last statement can have gone with its commit."""
        assert self._last
        if not self._last.is_done:
            raise transaction_ended()
        protection.report_changes(response, self._last.json)
        self._name_resource(response)
        self._omit_collection(response)
        return with_outcome(response, "created")

    def _storable(self, response: Response | None) -> Json:
        attempt, route = self._attempt, self._attempt.route
        has_credential = attempt.request.declared.write and attempt.request.declared.write.has_credential
        if has_credential and response and response.status < 400 and has_credential(response):
            response = None
        # Any command may reuse the record of a business key.
        reads = None if attempt.business_key else attempt.undeclared.summary()
        reads = reads or ("true" if attempt.request.declared.read_headers else None)
        return storable(response, attempt.route_digest, bool(route.command), reads, route.store_response)

    async def _before_checks(self, db: Statements) -> int | None:
        return None if self._attempt.route.protected else self._write.version

    async def _before_commit(self, db: Statements) -> None:
        """End a preview at the handler's first commit, and fail a write whose own version is unchecked."""
        confinement = self._write._confinement
        try:
            if not (self._attempt.route.protected or confinement.has_committed):
                await self._require_checked_version(db)
            if self._attempt.preview:
                raise _PreviewEnded
        except Exception as error:
            confinement.fail(error)
            raise

    async def _require_checked_version(self, db: Statements) -> None:
        write = self._write
        if self._attempt.route.versioned and not write.version_matched:
            raise ConfigurationError(
                f"the write to {write.resource} was rolled back because its version was not checked; "
                "call `write.next_version(current)`, or declare the route with `versioned=False`"
            )
        if write._was_read_early and write.previous_version and not self._attempt.route.effect:
            await self._services.recent.check_other_spellings(
                db, self._handle, self._attempt, write.previous_version
            )

    async def _check_own_version(self, response: Response) -> None:
        """Check the version that the handler keeps in its own column, and add it to the response."""
        write = self._write
        if not write._confinement.has_committed:
            await self._require_checked_version(self._db)
        if write.version is not None:
            if write.version != write.previous_version:
                self._services.warnings.check_version(
                    self._attempt.route, write.version, write._version_floor
                )
            response.headers = version_headers(write.version) | response.headers

    async def _run_handler(self) -> Response:
        assert self._verdict
        route, db, confinement = self._attempt.route, self._db, self._write._confinement
        if not route.protected and not self._verdict.get("is_latest"):
            recent = self._services.recent
            self._write._missable_version = await recent.missable_version(
                self._db, self._handle, self._attempt
            )

        try:
            async with (
                self._watching_connections() as watch,
                entered(db.taking_commits(self._own_commits)),
                entered(db.confined(confinement)),
            ):
                # Dependencies and middleware have run before the lock, so their reads may be out of date.
                await db.reload()
                if route.protected and route.effect:
                    self._write.claim()
                return await self._call_handler(watch)
        except psycopg.Rollback as error:  # psycopg's `transaction()` would swallow it.
            raise transaction_ended() from error

    async def _call_handler(self, watch: Watch | None) -> Response:
        route, db, confinement = self._attempt.route, self._db, self._write._confinement
        # A handler that serves only agents was written for the guard's transaction.
        is_shared = route.protected and self._attempt.request.account is not None
        self._rollback_hook.is_due = True
        with db.imitating_autocommit(confinement) if is_shared else nullcontext():
            try:
                with (
                    watching(watch) if watch else nullcontext(),
                    self._watching_headers(),
                    accepting_inner_routes(OpenWrite(self._services, db, self._write, self._handle)),
                ):
                    queries = confinement.queries
                    response = _as_response(await resolved(self._handler(self._write)))
                    self._has_used_transaction = confinement.queries > queries
                if response.status >= 400:
                    raise ErrorResponse(response)
            except Exception as error:
                if is_shared and self._keeps_saved_rows(error):
                    await db.commit_saved_rows()
                raise
            if isinstance(response, FailedResponse):
                await self._end_failed_handler(response, is_shared)

        # A task that the handler has started would otherwise race the guard's commit.
        if watch and not confinement.failure:
            watch.releases_tasks = confinement.has_committed or not (self._attempt.preview or route.summary)
        return response

    async def _end_failed_handler(self, response: FailedResponse, is_shared: bool) -> None:
        """Keep what a 4xx would keep. If that is anything, the write has happened, and is stored as it is."""
        confinement = self._write._confinement
        if is_shared and self._keeps_saved_rows(ErrorResponse(response)):
            await self._db.commit_saved_rows()
        if confinement.failure or not confinement.has_committed:
            log.debug("rolling back a write whose response reports a failure")
            raise ErrorResponse(response.as_refusal())
        await self._db.discard_handlers_work()

    @contextmanager
    def _watching_headers(self) -> Iterator[None]:
        """Stop an approved write that reads a header which its approver has not seen."""
        rejections: list[Rejection] = []

        def check(name: str) -> None:
            if self._attempt.is_unapproved(name):
                rejections.append(_unapproved_header(name))
                self._write._confinement.fail(rejections[0])
                raise rejections[0]

        try:
            with self._attempt.undeclared.watching(check):
                yield
        finally:
            # The handler may have caught the rejection, or replaced it.
            if rejections:
                self._attempt.add_read_headers()
                self._add_claim_members(rejections[0])
                raise rejections[0]

    def _keeps_saved_rows(self, error: Exception) -> bool:
        """Whether the handler has failed by itself, so that a person's request would keep its saved rows."""
        confinement, attempt = self._write._confinement, self._attempt
        if self._own_commits.mode != "real" or attempt.preview or attempt.route.summary:
            return False
        is_stopped = confinement.failure or confinement.ended or is_disconnection(error)
        return not (is_stopped or isinstance(error, Rejection | ConfigurationError))

    @asynccontextmanager
    async def _watching_connections(self) -> AsyncIterator[Watch | None]:
        assert self._verdict
        route, confinement = self._attempt.route, self._write._confinement
        connection = await self._db.driver_connection()
        caught_errors = raising_caught_errors(connection, confinement, with_lock_conflicts=route.protected)
        if not self._verdict.get("tracked"):
            with caught_errors:
                yield None
            return

        patch_drivers()
        watch = Watch(connection, self._services.database_check.is_own, confinement.fail)
        async with watching_sessions(watch, self._db, self._on_own_connection):
            with caught_errors:
                yield watch

    async def _after_failure(self, error: Exception) -> None:
        transient = transient_rejection(error)
        if self._write._confinement.has_committed and await self._after_partial_write(transient or error):
            return
        if transient and not self._verdict:
            return  # The fence would wait for the same lock or connection.
        if not self._commits:
            await self._commit_failover()
        reported = transient or error
        try:
            await self._record(self._recorder(reported))
        except Exception as failure:
            if isinstance(error, Rejection | ErrorResponse):
                if not (self._write._claimed and transient_rejection(failure)):
                    raise
                raise _uncertain() from failure
            log.warning("failed to record the failure of a write: %s", type(failure).__name__)
        is_busy = isinstance(reported, Rejection) and reported.code == "busy"
        if is_disconnection(error) or (is_busy and self._may_have_applied()):
            log.warning("a write to %s failed: %s", self._attempt.route.resource, error.__cause__ or error)
            raise _uncertain() from error

    async def _after_partial_write(self, error: Exception) -> bool:
        """End a write whose handler has committed. Return false if the usual handling applies."""
        commits, state = self._own_commits, "unknown"
        response = await self._response_to(error)

        async def record(db: Database) -> None:
            nonlocal state
            state = await self._record_partial_write(db, error, response)

        try:
            await self._record(record)
        except Exception as failure:  # The record's deadline has the same effect.
            log.warning("failed to record the failure of a write: %s", type(failure).__name__)
        if state is None and not commits.is_confirmed:
            self._write._confinement.has_committed = False
            return False

        self._rollback_hook.is_due = False
        if state == "succeeded":
            return False
        commits.run_hooks()
        if isinstance(error, Rejection):
            log.warning(
                "a write to %s was rejected after its handler's commit: %s", self._write.resource, error
            )
            raise _partly_applied(self._write.resource, error) from error
        if response:
            raise ErrorResponse(response) from error
        return True

    async def _response_to(self, error: Exception) -> Response | None:
        """Return the application's own response to a failure of its handler, if that is known."""
        if isinstance(error, ErrorResponse):
            return error.response
        render = self._attempt.request.render_error
        if not render or self._finished or isinstance(error, Rejection | ConfigurationError):
            return None
        try:
            response: Response | None = await resolved(render(error))
        except Exception:
            return None  # The framework meets the same error when the exception reaches it.
        return response

    async def _record_partial_write(
        self, db: Database, error: BaseException, response: Response | None
    ) -> Any:
        """Return the state of the record. A handler's own 4xx is final, and any other ending is unknown."""
        refusal = response if response and 400 <= response.status < 500 else None
        written = self._own_commits.written
        result = await self._fail(
            db,
            "committed",
            receipt=self._receipt("completed", **result_fields(refusal, "failed"), **written)
            if refusal
            else self._receipt("accepted", **UNKNOWN_RECEIPT, **written),
            **self._storable(refusal) | {"status": refusal and refusal.status},
            repeats_commits=isinstance(error, Rejection) and error.code in REJECTED_CHANGES,
        )
        return result["state"]

    async def _record(self, record: Callable[[Database], Coroutine[Any, Any, None]]) -> None:
        try:
            await self._db.discard_earlier_work()
            async with self._transaction():
                await record(self._db)
        except Exception:
            # A failed commit or the handler can leave the connection unusable, with its locks still held.
            if self._commits:
                with suppress(Exception):
                    await self._db.rollback()
            await self._on_own_connection(record)

    def _may_have_applied(self) -> bool:
        # An error may come from an ORM hook that runs after the commit.
        return self._finished

    def _recorder(self, error: BaseException) -> Callable[[Database], Coroutine[Any, Any, None]]:
        if self._write._confinement.has_committed:
            return lambda db: self._record_partial_write(db, error, None)
        return lambda db: self._record_failure(db, error)

    async def _record_failure(self, db: Database, error: BaseException) -> None:
        """Raise the high-water marks again: the rollback discarded them, but they must stop older holders."""
        claims = self._attempt.grant
        if self._may_have_applied():
            await self._fail(db, claims=claims)
        elif isinstance(error, Rejection):
            conflicts = error.problem.get("changes") if error.code == "stale_version" else None
            result = await self._fail(
                db,
                claims=claims,
                receipt=self._receipt("rejected", status=error.status, error=error.code, conflicts=conflicts),
                columns=error.problem.get("columns") or None,
                seen_version=self._add_details(error),
            )
            _add_changed_fields(error, result)
        else:
            status = getattr(error, "status_code", None)
            receipt = self._receipt("rejected", status=status if isinstance(status, int) else None)
            await self._fail(db, claims=claims, receipt=receipt)

    async def _fail(self, db: Database, ending: str | None = None, **arguments: Any) -> Json:
        handle, now = self._own_commits.handle or NULL, self._arguments.get("now_unix_ms")
        return dict(await db.call("fail_write", handle=handle, ending=ending, now_unix_ms=now, **arguments))

    def _add_details(self, rejection: Rejection) -> int | None:
        """Return the version after which changed fields explain the rejection, if any."""
        attempt = self._attempt
        rejection.problem.setdefault("resource", attempt.resource)
        if is_about_positions(rejection) or rejection.code != "stale_version":
            return None
        if not (attempt.expected and attempt.expected.versions):
            return None
        rejection.problem.setdefault("expected_etag", attempt.expected.etag)
        return max(attempt.expected.versions)

    def _receipt(self, stage: str, **fields: Any) -> Json | None:
        is_due = self._services.has_receipts and not self._attempt.preview
        return receipt_of_attempt(self._attempt, stage, **fields) if is_due else None

    async def _add_receipt(self, db: Database, stage: str, **fields: Any) -> None:
        if receipt := self._receipt(stage, **fields):
            realm = {"of_cluster": self._attempt.grant["iss"], "of_tenant": self._attempt.grant["tenant"]}
            await db.call(
                "post_messages", **realm, topics=(TOPIC,), keys=("",), bodies=(json.dumps(receipt),)
            )


def _add_changed_fields(rejection: Rejection, result: Json) -> None:
    if fields := result["changed_fields"]:
        rejection.problem["changed_fields"] = fields


def _as_response(result: Any) -> Response:
    if isinstance(result, Response):
        return result
    body, status, headers = split_status(result)
    response = Response.json(body, status)
    return Response(status, response.headers | headers, response.body)


def _idle_timeout_of(attempt: Attempt) -> str | None:
    timeout = attempt.route.idle_timeout
    return None if timeout is None else str(round(seconds("idle_timeout", timeout) * 1000))


def _partly_applied(resource: str, cause: Rejection) -> Rejection:
    """No client sends the write again after this, as it would after the cause."""
    detail = (
        f"the handler committed a part of this write, and the rest was rejected ({cause.code}); read its "
        "resources in a new run before you write again. If the route has no effect outside the database, its "
        "owner can declare it `atomic`"
    )
    return Rejection("outcome_unknown", detail, applied="unknown", resource=resource, cause=cause.problem)


def _unapproved_header(name: str) -> Rejection:
    detail = (
        f"the handler reads the header `{name}`, which the approved command lacks; request approval for this "
        "`command`. If the route lists the header in `command_headers`, one approval is enough"
    )
    return Rejection("approval_required", detail)


def _unexplained_change(resource: str) -> Rejection:
    log.warning(
        "%s changed while its handler did not use the guard's transaction; "
        "it must write through the route's `database`, which can be %s",
        resource,
        SUPPORTED,
    )
    detail = (
        f"{resource} changed while its handler did not use the guard's transaction, so the handler may "
        "have used another driver; check the resource before you write again, and ask the service's owner to "
        "check the log"
    )
    return Rejection("outcome_unknown", detail, applied="unknown", resource=resource, state="unknown")


def _uncertain() -> Rejection:
    return Rejection("outcome_uncertain", "the write may have been applied; retry with the same key")


def result_fields(response: Response, state: str) -> Json:
    return {"to_state": state, "status": response.status, "resulting_etag": response.headers.get("etag")}


def with_outcome(response: Response, outcome: str) -> Response:
    response.headers["ringfence-outcome"] = outcome
    response.headers["idempotency-replayed"] = "true" if outcome == "replayed" else "false"
    return response
