"""A write with an external effect: one transaction commits a claim, and a second one settles it."""

import json
import time
from collections.abc import Callable, Coroutine
from typing import Any

from ..._common.time import seconds
from ...errors import ConfigurationError
from .._common.messages import Response, problem_response
from .._common.rejection import Rejection
from .._common.spellings import fold
from .._database.commits import Values
from .._database.confinement import transaction_ended
from .._database.database import Database
from .._route.claim import Claim, Failure, stable_key
from .._route.route import position_check
from .execution import ErrorResponse, Execution, finish, result_fields
from .protected_tables import RESUME

FREE = "SELECT ringfence.free(CAST(%s AS jsonb), CAST(%s AS integer))"
# The schema refuses to commit a running record without a deadline. A claim has one, so this stand-in keeps
# the handler from committing before the outcome is recorded.
_HOLD = """
    INSERT INTO ringfence.operations
        (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence)
    VALUES (%s, %s, %s, %s, '', %s, '', '', '', 0) RETURNING 1"""
_RELEASE = """
    WITH held AS (DELETE FROM ringfence.operations
        WHERE cluster = %s AND tenant = %s AND principal = %s AND key = %s RETURNING 1)
    SELECT count(*) FROM held"""
# A transaction gets its ID when it first writes or locks a row.
_HAS_TRANSACTION_ID = "SELECT txid_current_if_assigned() IS NOT NULL"
_RUNNING = """
    SELECT coalesce(jsonb_agg(resource), '[]')::text FROM ringfence.operations
    WHERE cluster = %s AND tenant = %s AND resource <> %s AND state = 'running'
        AND deadline_unix_ms > ringfence.now_of('{}')"""


def superseded() -> Rejection:
    detail = "the operation has ended or was claimed again; retry with the same key to get its outcome"
    return Rejection("invalid_transition", detail)


class EffectExecution(Execution):
    async def _execute(self) -> Response:
        effect, grant = self._attempt.route.effect, self._attempt.grant
        assert effect
        deadline_s = seconds("deadline", effect.deadline)
        self._document |= {"deadline_ms": round(deadline_s * 1000), "lookup": effect.lookup}
        # The database starts its clock later, so the handler's time runs out first.
        expires_at = time.monotonic() + deadline_s
        if self._db.in_transaction():
            if position_check(self._attempt.route):
                self._document["may_hold_rows"] = await self._db.value(_HAS_TRANSACTION_ID)
            # A claim must be durable before the effect begins, which a savepoint is not.
            replay = await self._on_own_connection(self._claim)
        else:
            async with self._transaction():
                replay = await self._claim(self._db)
        if replay:
            return replay
        identity = (grant["iss"], grant["tenant"], grant["principal"])
        key = stable_key(*identity, self._attempt.key)
        self._write._claim = Claim(key, self._document["begun"] > 1, expires_at)
        # No idempotency key has a line feed.
        self._stand_in = (*identity, f"{self._attempt.key}\n{self._document['begun']}")
        async with self._transaction():
            await self._db.value(_HOLD, *self._stand_in, self._attempt.resource)
            if self._verdict and self._verdict.get("tracked"):
                await self._db.value(RESUME, self._document, self._verdict)
            return await self._apply()

    async def _claim(self, db: Database) -> Response | None:
        if replay := await self._admit(db):
            return replay
        if self._attempt.route.versioned:
            await self._reject_other_spellings(db)
        assert self._verdict
        self._document |= {name: self._verdict[name] for name in ("begun", "deadline_unix_ms")}
        before = "unknown" if self._document["begun"] > 1 else None
        await self._add_receipt(db, "accepted", from_state=before, to_state="running")
        return None

    async def _reject_other_spellings(self, db: Database) -> None:
        """The resource's locks end with the claim's transaction, before the handler reads the version."""
        grant, resource = self._attempt.grant, self._attempt.resource
        running = json.loads(await db.value(_RUNNING, grant["iss"], grant["tenant"], resource))
        if fold(resource) in map(fold, running):
            detail = "an operation on another spelling of this resource is running; retry with the same key"
            raise Rejection("operation_in_progress", detail)

    async def _before_checks(self, db: Values) -> int | None:
        # If the handler's commit takes place, the next transaction needs no stand-in.
        await db.value(_RELEASE, *self._stand_in)
        return await super()._before_checks(db)

    async def _finish(self, response: Response, fields: list[str]) -> None:
        write, db = self._write, self._db
        assert write._claim
        if not write._claimed:
            write._claimed = True  # The handler may have called its provider anyway.
            raise ConfigurationError(
                f"the handler of {write.resource} succeeded without `write.claim()`; "
                "call that before the provider, and resolve this unknown outcome with `Guard.resolve`"
            )
        if not (write._confinement.has_committed or await db.value(_RELEASE, *self._stand_in)):
            raise transaction_ended()
        reference = write._claim.reference
        if not await self._store_success(response, fields, reference):
            raise superseded()
        result = result_fields(response, "succeeded") | {"from_state": "running", "changed_fields": fields}
        await self._add_receipt(db, "completed", provider_reference=reference, **result, **self._written)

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
            if self._document.get("begun") == 1:
                await db.value(FREE, self._document, 1)
            return await super()._record_failure(db, error)
        failure, response = self._failure(), _response_of(error)
        ended = {"from_state": "running", "provider_reference": claim.reference}
        if failure == "unknown" or (claim.in_doubt and not response):
            if await finish(db, self._document, "unknown", None, claim.reference):
                await self._add_receipt(
                    db, "accepted", to_state="unknown", error="outcome_unknown", status=409, **ended
                )
        elif failure == "refused" and response:
            if await finish(db, self._document, "failed", response, claim.reference):
                await self._add_receipt(db, "completed", **ended, **result_fields(response, "failed"))
        elif await db.value(FREE, self._document, self._document["begun"]):
            await super()._record_failure(db, error)


def _response_of(error: BaseException) -> Response | None:
    if isinstance(error, Rejection):
        return problem_response(error)
    return error.response if isinstance(error, ErrorResponse) else None
