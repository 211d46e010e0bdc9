"""A write with an external effect: one transaction commits a claim, and a second one settles it."""

import time
from collections.abc import Callable, Coroutine
from typing import Any

from ..._common.time import seconds
from ...errors import ConfigurationError
from .._common.messages import Response, problem_response
from .._common.rejection import Json, Rejection
from .._common.spellings import fold
from .._database.commits import Statements
from .._database.confinement import transaction_ended
from .._database.database import Database
from .._database.statements import Statement, call
from .._route.claim import Claim, Failure, stable_key
from .._route.route import position_check
from .execution import UNKNOWN_RECEIPT, ErrorResponse, Execution, result_fields

# A transaction gets its ID when it first writes or locks a row.
_HAS_TRANSACTION_ID = "SELECT txid_current_if_assigned() IS NOT NULL"


class EffectExecution(Execution):
    _begun: int | None = None
    """The number of the attempt, once it has made its claim."""

    async def _execute(self) -> Response:
        effect, grant = self._attempt.route.effect, self._attempt.grant
        assert effect
        deadline_s = seconds("deadline", effect.deadline)
        self._arguments |= {"deadline_ms": round(deadline_s * 1000), "lookup": effect.lookup}
        # The database starts its clock later, so the handler's time runs out first.
        expires_at = time.monotonic() + deadline_s
        if self._db.in_transaction():
            if position_check(self._attempt.route):
                self._arguments["may_hold_rows"] = await self._db.value(_HAS_TRANSACTION_ID)
            # A claim must be durable before the effect begins, which a savepoint is not.
            replay = await self._on_own_connection(self._claim)
        else:
            async with self._transaction():
                replay = await self._claim(self._db)
        if replay:
            return replay
        identity = (grant["iss"], grant["tenant"], grant["principal"])
        key = stable_key(*identity, self._attempt.key)
        self._write._claim = Claim(key, self._begun != 1, expires_at)
        async with self._transaction(is_write=True):
            # Unlike an ordinary write, a claim does not keep the handler from committing without an outcome.
            hold = call("hold_commit", resource=self._attempt.resource)
            resume = call("resume_write", select="current_setting('role')", handle=self._handle)
            await self._db.send(hold, resume, *self._opening())
            self._own_commits.role = resume.row[0]
            response = await self._apply()
        return self._completed(response)

    async def _claim(self, db: Database) -> Response | None:
        if replay := await self._admit(db):
            return replay
        if self._attempt.route.versioned:
            await self._reject_other_spellings(db)
        assert self._verdict
        self._begun = self._verdict["begun"]
        before = None if self._begun == 1 else "unknown"
        await self._add_receipt(db, "accepted", from_state=before, to_state="running")
        return None

    async def _reject_other_spellings(self, db: Database) -> None:
        """The resource's locks end with the claim's transaction, before the handler reads the version."""
        running = await db.call("inspect_write", question="running_effects", handle=self._handle)
        if fold(self._attempt.resource) in map(fold, running):
            detail = "an operation on another spelling of this resource is running; retry with the same key"
            raise Rejection("operation_in_progress", detail)

    async def _before_checks(self, db: Statements) -> int | None:
        # If the handler's commit takes place, the next transaction needs no hold.
        await self._release_commit(db)
        return await super()._before_checks(db)

    async def _release_commit(self, db: Statements) -> bool:
        await db.send(release := call("hold_commit", resource=self._attempt.resource, holds=False))
        return bool(release.json)

    async def _last_statement(self, response: Response, **receipt: Any) -> Statement:
        write = self._write
        assert write._claim
        if not write._claimed:
            write._claimed = True  # The handler may have called its provider anyway.
            raise ConfigurationError(
                f"the handler of {write.resource} succeeded without `write.claim()`; "
                "call that before the provider, and resolve this unknown outcome with `Guard.resolve`"
            )
        if not (write._confinement.has_committed or await self._release_commit(self._db)):
            raise transaction_ended()
        return await super()._last_statement(
            response, from_state="running", provider_reference=write._claim.reference
        )

    def _failure(self) -> Failure:
        claim = self._write._claim
        assert claim
        failure = claim._failure if self._write._claimed else "no_effect"
        # That this attempt had no effect says nothing about the earlier one.
        return "unknown" if claim.in_doubt and failure == "no_effect" else failure

    def _may_have_applied(self) -> bool:
        return self._finished or (self._write._claim is not None and self._failure() == "unknown")

    async def _record(self, record: Callable[[Database], Coroutine[Any, Any, None]]) -> None:
        if self._commits:
            await super()._record(record)
        else:  # The application will probably roll back after the error.
            await self._on_own_connection(record)

    async def _record_partial_write(
        self, db: Database, error: BaseException, response: Response | None
    ) -> Any:
        """The key cannot be freed any more. After the effect has begun, only `Claim` makes a 4xx final."""
        is_final = self._failure() != "unknown"
        if self._finished or self._failure() == "no_effect" or (is_final and not _response_of(error)):
            return await super()._record_partial_write(db, error, response if is_final else None)
        await self._record_failure(db, error)
        return "failed" if is_final else "unknown"

    async def _record_failure(self, db: Database, error: BaseException) -> None:
        if not (claim := self._write._claim):
            # If the claim's commit was uncertain, the handler has still not run.
            if self._begun == 1:
                await self._fail(db, "freed")
            return await super()._record_failure(db, error)
        failure, response = self._failure(), _response_of(error)
        ended: Json = {"from_state": "running", "provider_reference": claim.reference}
        if failure == "unknown" or (claim.in_doubt and not response):
            receipt = self._receipt("accepted", **UNKNOWN_RECEIPT, **ended)
            await self._fail(db, "unknown", receipt=receipt, reference=claim.reference)
        elif failure == "refused" and response:
            receipt = self._receipt("completed", **ended, **result_fields(response, "failed"))
            await self._fail(
                db, "failed", receipt=receipt, reference=claim.reference, **self._storable(response)
            )
        elif (await self._fail(db, "freed"))["is_recorded"]:
            await super()._record_failure(db, error)


def _response_of(error: BaseException) -> Response | None:
    if isinstance(error, Rejection):
        return problem_response(error)
    return error.response if isinstance(error, ErrorResponse) else None
