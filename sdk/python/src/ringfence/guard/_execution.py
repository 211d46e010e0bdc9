"""One write, from admission to commit. The SQL functions make every decision about the grant."""

import base64
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..errors import ConfigurationError
from ._attempt import Attempt
from ._database import Database, entered, resolved, transient_rejection
from ._keys import log
from ._messages import Response, version_headers
from ._receipts import MAX_CHANGED_FIELDS, Receipts
from ._rejection import Json, Rejection, from_verdict
from ._write import Write

# The lock makes a handler's read, version check and write atomic, even if there is no row to lock yet.
_JUDGE = """
    SELECT verdict::text, CASE WHEN verdict->>'verdict' = 'permitted' THEN
        pg_advisory_xact_lock(hashtextextended(%s, 0)) IS NULL END
    FROM CAST(%s AS jsonb) AS attempt,
        ringfence.judge(jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant'))) AS verdict"""
_FINISH = """
    SELECT ringfence.finish(CAST(%s AS jsonb), CAST(%s AS integer), CAST(%s AS jsonb), CAST(%s AS bytea),
        made => CAST(%s AS bigint), fields => CAST(%s AS jsonb))"""
_CHANGED_SINCE = "SELECT ringfence.changed_since(%s, %s, %s, CAST(%s AS bigint))::text"
OBSERVE = "SELECT ringfence.observe(ringfence.expand_grant(CAST(%s AS jsonb)))"

_MAX_STORED_BODY_BYTES = 64 * 1024
# Other headers, such as cookies, apply only to the first request.
_STORED_HEADERS = {
    "cache-control",
    "content-language",
    "content-location",
    "content-type",
    "etag",
    "last-modified",
    "link",
    "location",
    "preference-applied",
    "ringfence-version",
}


class _PreviewEnded(Exception):
    """Rolls back a preview."""


class _ErrorResponse(Exception):
    """Rolls back a handler that returned an error instead of raising one."""

    def __init__(self, response: Response) -> None:
        self.response = response
        self.status_code = response.status


class Execution:
    def __init__(
        self,
        db: Database,
        attempt: Attempt,
        handler: Callable[[Write], Any],
        settings: Json,
        receipts: Receipts | None,
        commit: bool,
    ) -> None:
        self._db = db
        self._attempt = attempt
        self._handler = handler
        self._receipts = receipts
        self._commits = commit
        self._document = attempt.document() | settings
        self._write = Write(attempt, db.native)
        self._judged = False
        self._finished = False

    async def run(self) -> Response:
        try:
            return await (self._preview() if self._attempt.preview else self._execute())
        except _ErrorResponse as error:
            return error.response

    async def _execute(self) -> Response:
        try:
            async with entered(self._db.atomic()):
                response = await self._admit() or await self._apply()
        except (Rejection, _ErrorResponse) as error:
            await self._record_failure(error)
            raise
        except Exception as error:
            transient = transient_rejection(error)
            # After a lost connection the write may have committed, so no receipt may call it rejected.
            if self._judged and (transient is None or transient.code == "busy"):
                try:
                    await self._record_failure(transient or error)
                except Exception as failure:
                    log.warning("failed to record the fence of a failed write: %s", type(failure).__name__)
            raise
        await self._commit()
        return response

    async def _preview(self) -> Response:
        attempt, refused = self._attempt, None
        try:
            with suppress(_PreviewEnded):
                async with entered(self._db.atomic()):
                    if not await self._admit():
                        await self._apply()
                    raise _PreviewEnded
        except Rejection as rejection:
            async with entered(self._db.atomic()):
                await self._add_details(rejection)
            refused = rejection.problem
        version = self._write.previous_version
        body = {
            "command": attempt.full_command,
            "fingerprint": attempt.fingerprint,
            "resource": attempt.resource,
            "action": attempt.route.action,
            "version": version and str(version),
            "refused": refused,
        }
        response = Response.json(body)
        response.headers["cache-control"] = "no-store"
        return _with_outcome(response, "previewed")

    async def _admit(self) -> Response | None:
        """Claim the idempotency key, or return the stored response of an earlier write."""
        lock = f"ringfence.resource {self._attempt.grant['tenant']} {self._attempt.resource}"
        verdict = json.loads(await self._db.value(_JUDGE, lock, self._document))
        self._judged = True
        if verdict["verdict"] == "permitted":
            return None
        if verdict["verdict"] != "done":
            raise from_verdict(verdict)
        response = Response(verdict["status"], dict(verdict["headers"]), base64.b64decode(verdict["body"]))
        await self._add_receipt("replayed", **_result(response, verdict["state"]))
        return _with_outcome(response, verdict["outcome"])

    async def _apply(self) -> Response:
        write = self._write
        result = await resolved(self._handler(write))
        response = result if isinstance(result, Response) else Response.json(result)
        if response.status >= 400:
            raise _ErrorResponse(response)
        if self._attempt.route.versioned and not write.version_matched:
            raise ConfigurationError(
                f"the write to {write.resource} was rolled back because its version was not checked; "
                "call `write.next_version(current)`, or declare the route with `versioned=False`"
            )
        if write.version is not None:
            response.headers = version_headers(write.version) | response.headers
        await self._finish(response)
        self._finished = True
        return _with_outcome(response, "created")

    async def _finish(self, response: Response) -> None:
        fields = self._write.changed_fields[:MAX_CHANGED_FIELDS]
        headers = [pair for pair in response.headers.items() if pair[0] in _STORED_HEADERS]
        fits = len(response.body) <= _MAX_STORED_BODY_BYTES
        stored = (response.status, headers, response.body) if fits else (None, None, None)
        if not await self._db.value(_FINISH, self._document, *stored, self._write.version, fields or None):
            raise ConfigurationError("the handler ended the guard's transaction; raise an exception instead")
        await self._add_receipt("completed", changed_fields=fields, **_result(response, "succeeded"))

    async def _record_failure(self, error: Exception) -> None:
        """Raise the high-water marks again: the rollback discarded them, but they must stop older holders."""
        async with entered(self._db.atomic()):
            await self._db.value(OBSERVE, self._attempt.grant)
            if isinstance(error, Rejection):
                await self._add_details(error)
                await self._add_receipt("rejected", status=error.status, error=error.code)
            elif not self._finished:  # A later error may come from an ORM hook that runs after the commit.
                await self._add_receipt("rejected", status=getattr(error, "status_code", None))
        await self._commit()

    async def _add_details(self, rejection: Rejection) -> None:
        attempt = self._attempt
        rejection.problem.setdefault("resource", attempt.resource)
        if rejection.code == "stale_version" and attempt.expected and attempt.expected.versions:
            realm, seen = (attempt.grant["iss"], attempt.grant["tenant"]), max(attempt.expected.versions)
            if fields := json.loads(await self._db.value(_CHANGED_SINCE, *realm, attempt.resource, seen)):
                rejection.problem["changed_fields"] = fields

    async def _add_receipt(self, stage: str, **fields: Any) -> None:
        if self._receipts and not self._attempt.preview:
            await self._receipts.add(self._db, self._attempt, stage, fields)

    async def _commit(self) -> None:
        if self._commits:
            await self._db.commit()


def _result(response: Response, state: str) -> Json:
    return {"to_state": state, "status": response.status, "resulting_etag": response.headers.get("etag")}


def _with_outcome(response: Response, outcome: str) -> Response:
    response.headers["ringfence-outcome"] = outcome
    response.headers["idempotency-replayed"] = "true" if outcome == "replayed" else "false"
    return response
