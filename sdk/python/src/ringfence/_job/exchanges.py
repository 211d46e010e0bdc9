"""The requests of a job, which are recorded before they are sent and again with their outcome."""

import hashlib
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import httpx

from .._common.dual import block
from .._common.io import has_running_loop
from .._common.log import warn_once
from .._common.time import now
from .._common.types import Json
from .._keys.route import Route, parts_of
from .._lease.freeze import replace_grant, wait_while_frozen
from .._lease.lease import RETRY_S
from .._lease.step_context import refuse, refuse_unnamed, unnamed
from .._request.bodies import is_repeatable
from .._request.evidence import evidence_in
from .._request.exchange import KEY, Exchange, identity_of, is_write, key_of
from .._request.header_budget import fit_headers
from .._request.mcp_client import is_mcp
from .._request.redirects import trace_of
from .._request.responses import (
    code_of,
    created_in,
    deciding_response,
    field_of,
    guard_of,
    is_gateway_read,
    is_replay,
    is_success,
)
from .._request.session_calls import watch_send
from .._request.verdict import is_lost_status
from .._transport.operations import find
from .._transport.session import key_header, new_key
from .._transport.uninterrupted import uninterrupted
from ..errors import (
    AlreadyWritten,
    ApprovalDenied,
    ApprovalPending,
    Error,
    Forbidden,
    OutcomeUnknown,
    StepError,
    from_problem,
)
from .advice import add_advice
from .approval import DENIED, STATEMENT, claim_for, obtain, start_approved, summarized_request
from .job import HeldJob
from .lookup import origin_of
from .observer import OBSERVER, Resend, note_read
from .records import Entry, Finding, FindingKind, Outcome, Write
from .responses import stored_outcomes
from .step import UNRECORDED, Send, Step, stale_condition

# Identifies the key of an httpx request as the SDK's, in case the caller sends that object again.
_ISSUED = "ringfence_key"
_MAX_DETAIL_CHARS = 1000
# httpx counts resends as redirects, of which it allows 20.
_MAX_APPROVAL_ROUNDS = 8
MAX_RESENDS = 3
_OWN_HANDLING = "To get the guard's 409 instead, pass `request_approval=False` to `GuardAuth`"
# No step adopts a write whose key starts with this.
_UNNAMED = "unnamed."
_DECLARE_ROUTING = (
    "The two requests seem to reach different databases, as a new token can after a restart of "
    "PostgreSQL. If they reach the same one, pass `routing=[]` to `take`. If the job's writes can reach "
    "several, as with two tenants' tokens, list the names that select one instead, as in "
    '`routing=["Authorization"]`'
)


class JobExchange(Exchange):
    """A request that must not be a write. Only the gateway knows whether it is, and then rejects it."""

    def __init__(self, job: HeldJob, request: Any, is_gateway: bool) -> None:
        super().__init__(job.lease.run.keys, request, is_gateway=is_gateway)
        url = str(request.url)
        path = httpx.URL(url).raw_path.decode().partition("?")[0]
        self._job, self._request, self._routing_names = job, request, job.routing.names
        self._target = f"{request.method} {origin_of(url)}{path}"
        self._session = job.session(blocking=True)
        self._is_async = False
        self._refusal: Error | None = unnamed()
        """The reason that the request cannot be a write."""

    def use_async(self) -> None:
        self._is_async = True
        self._session = self._job.session(blocking=not has_running_loop())

    async def start(self, request: Any) -> None:
        if not self._has_own_key(request):
            self._set_key(request, _UNNAMED + new_key())
        elif self._job.is_adopting:
            self._set_key(request, _UNNAMED + _digest(key_of(request)))

    def _has_own_key(self, request: Any) -> bool:
        return KEY in request.headers and key_of(request) != getattr(request, "extensions", {}).get(_ISSUED)

    def _set_key(self, request: Any, key: str) -> None:
        self.replace_key(request, key)
        if hasattr(request, "extensions"):
            request.extensions[_ISSUED] = key

    async def receive(self, request: Any, response: Any) -> bool:
        note_read(request, response, self._is_gateway)
        if self._is_gateway and "Ringfence-Error" in response.headers:
            if await self._outlast_freeze(request, response):
                return True
            self._raise_refusal(response)
        return False

    async def _outlast_freeze(self, request: Any, response: Any) -> bool:
        """Return whether a freeze has stopped a gateway request, which can now be resent."""
        await self._read(response)
        # A preset's error has no field, so only a new grant shows whether the lease is frozen.
        is_named = field_of(response, "field") == "freeze"
        may_be_freeze = is_named or not field_of(response, "category")
        if response.headers.get("Ringfence-Error") != "forbidden" or not may_be_freeze:
            return False

        lease, blocking = self._job.lease, self._session.blocking
        await replace_grant(lease, lease.hold.grant, blocking)
        if not await wait_while_frozen(lease, blocking):
            return False
        lease.grant()
        self.expect_resend()
        return is_repeatable(request)

    async def _read(self, response: Any) -> bytes:
        if self._is_async:
            return bytes(await response.aread())
        return bytes(response.read() if hasattr(response, "read") else response.content)

    def _raise_refusal(self, response: Any) -> None:
        """Raise the cluster's rejection of a gateway write, because a status could be overlooked."""
        is_forbidden, field = (
            response.headers.get("Ringfence-Error") == "forbidden",
            field_of(response, "field"),
        )
        if field == "step" and is_forbidden and self._refusal:
            refuse_unnamed(self._job.lease.run, self._refusal)
        if field in ("step", "write_set") and "Ringfence-Error" in response.headers:
            raise from_problem(response.json())

        # A preset gives the error in the format of its API, without the field.
        if is_forbidden and is_write(self._request) and not field_of(response, "category"):
            message = f"the gateway rejected {self._target}: {response.text[:_MAX_DETAIL_CHARS]}"
            rejection = Forbidden(message, code="forbidden", problem={"status": response.status_code})
            if self._refusal:
                self._refusal.__cause__ = rejection
                refuse_unnamed(self._job.lease.run, self._refusal)
            raise rejection


class McpExchange(JobExchange):
    """A message of an MCP client. Its task lacks the step's context, so the cluster finds the step."""

    async def start(self, request: Any) -> None:
        # The model would get the gateway's rejection as the result of its call.
        await wait_while_frozen(self._job.lease, self._session.blocking)
        await self._job.adopt(self._session)
        self._set_key(request, new_key())


class _RecordedExchange(JobExchange):
    _entry: Entry

    def __init__(self, job: HeldJob, request: Any, is_gateway: bool) -> None:
        super().__init__(job, request, is_gateway)
        self._refusal = None
        self._is_announced = False
        """Whether the next send of a prepared request is already recorded."""
        self._unstored: Any = None
        """The guard's response that the key has succeeded, if it cannot replay that success."""

    def expect_resend(self) -> None:
        super().expect_resend()
        self._is_announced = True

    def _use_latest_grant(self, request: Any) -> None:
        if not self._is_gateway:
            request.headers["Ringfence-Grant"] = self._job.lease.required_grant()
            routing = self._job.routing
            routing.note_write(self._entry.key, self._target, parts_of(request, routing.names))

    async def _checked_route(self, entry: Entry | None) -> Route | None:
        """Return the route of a write to a guard, or raise if an earlier send may be in another database."""
        routing = self._job.routing
        parts = parts_of(self._request, routing.names)
        routing.note_credentials(self._target, parts)
        route = await routing.route_of(self._session, self._target, parts)
        if not (entry and entry.target == self._target and entry.outcome in ("done", "unknown")):
            return route
        resend = await routing.check_resend(self._session, entry, parts, route)
        if resend.is_allowed:
            return resend.route

        [entry] = (await self._job.settle(self._session, only=entry.number)).history
        self._job.debug("write %d is %s on another route", entry.number, entry.outcome)
        if entry.outcome in ("done", "unknown"):
            await self._raise_earlier_write(entry, _DECLARE_ROUTING if routing.has_probes else "")
        return route

    async def _correct_route(self, finding: Finding) -> None:
        """The cluster accepts another route only until it has the finding."""
        if finding.kind == "done" and finding.guard:
            self._entry = await self._job.correct_route(self._session, self._entry, finding.guard)

    async def _raise_earlier_write(self, entry: Entry, advice: str = "") -> NoReturn:
        if entry.outcome == "done":
            raise await self._already_written(entry)
        error = self._job.unknown(entry, f"an earlier, different request for {entry.name or entry.key!r}")
        if advice:
            add_advice(error, advice)
        raise error

    def _finding_in(self, response: Any, kind: FindingKind) -> Finding:
        has_succeeded = is_success(response)
        if _is_unguarded_success(response):
            warn_once(
                f"a write to {origin_of(str(self._request.url))} was not guarded, so a retry can repeat it "
                "if its response is lost; guard its route, or write through the gateway or in a run-once "
                "function"
            )
        # A conflict can show that the key is done, but it has the status of another request.
        status = response.status_code if has_succeeded or kind != "done" else None
        # Lookups go to the recorded URL, where another guard may respond than after a redirect.
        guard = guard_of(response) if response.request.url == self._request.url else None
        return self._entry.finding(kind, status, guard)

    async def _already_written(self, entry: Entry) -> AlreadyWritten:
        remedy = "with its `response`"
        if entry.is_unguarded:
            remedy = "without its response, which a route without a guard does not store"
        error = AlreadyWritten(
            f"an earlier request for {entry.name or entry.key!r} has taken effect in place of "
            f"{self._target}; catch AlreadyWritten around the request, and continue {remedy}"
        )
        stored = (await stored_outcomes(self._session, self._job.routing, [entry])).get(entry.number)
        error.response = stored.response if stored and stored.has_body else None
        if (earlier := stored.response if stored else self._unstored) is not None:
            error.created = created_in(earlier)
            if self.reads:
                self.reads.note_changes(earlier)
                self.reads.note_own_write(earlier)
        error.key = entry.key
        return error

    def _note_earlier_send(self, response: Any) -> None:
        if is_success(response) and is_replay(response) and self.reads:
            self.reads.note_own_write(response)
        elif code_of(response) == "answer_too_large":
            self._unstored = response


class ResumedExchange(_RecordedExchange):
    """A write of a resumed attempt. Unless it repeats a missing one, it gets a key as under a lease."""

    def __init__(self, job: HeldJob, request: Any, is_gateway: bool, name: str | None) -> None:
        super().__init__(job, request, is_gateway)
        self._name = name
        self._context = name or ""

    async def start(self, request: Any) -> None:
        self.add_key(request)
        await self._reuse_missing_key(request)
        await self._announce()
        self._use_latest_grant(request)

    async def _reuse_missing_key(self, request: Any) -> None:
        if self._is_gateway or not self._write or self._write.is_retry:
            return
        if key := await self._job.take_missing_key(self._session, self._name, self._target):
            self._write.key = key
            self.replace_key(request, key)

    async def _announce(self) -> None:
        # The cluster records a gateway write itself, and lacks only its name.
        key = key_of(self._request)
        write = Write(key=key, name=self._name)
        if not self._is_gateway:
            earlier = self._job.entries.get(key)
            target = earlier.target_to_record(self._target) if earlier else self._target
            write = replace(write, target=target, route=await self._checked_route(earlier))
        if write.name or write.target:
            self._entry = await self._job.announce(self._session, write)
        self._is_announced = True

    def on_send(self) -> None:
        super().on_send()
        if not self._is_announced:
            block(self._announce())
        self._is_announced = False

    async def receive(self, request: Any, response: Any) -> bool:
        if self._is_gateway or request.method != self._request.method:
            self._raise_if_written(request, response)
            return await super().receive(request, response)

        response = deciding_response(request, response)
        if not is_success(response):
            await self._read(response)
        if self._add_positions(request, response):
            return True
        self._note_earlier_send(response)
        if kind := evidence_in(response):
            finding = self._finding_in(response, kind)
            await self._correct_route(finding)
            # A failed report must not look like a failed write. A lookup finds the outcome again.
            with suppress(Error):
                await self._job.report(self._session, [finding])
        if kind == "done" and not is_success(response):
            self.settle(response)
            raise await self._already_written(self._entry)
        return False


class StepExchange(_RecordedExchange):
    """A request that is the write of a step, unless a gateway shows it to be a read."""

    def __init__(self, step: Step, request: Any, is_gateway: bool, approval_wait_s: float | None) -> None:
        """Without `approval_wait_s`, the step requests no approval."""
        super().__init__(step.job, request, is_gateway)
        self._step = step
        self._send: Send | None = None
        self._resend: Resend | None = None
        self._resends_left = 0
        self._has_new_key = self._is_redirect_after_success = False
        may_ask = approval_wait_s is not None and STATEMENT not in request.headers
        self._approval_rounds_left = _MAX_APPROVAL_ROUNDS if may_ask else 0
        self._approval_deadline = now() + (approval_wait_s or 0)
        self._has_earlier_statement = False
        """Whether the request has the statement of an earlier send, whose command may have been another."""
        self._denied: Json | None = None
        """The operation whose denial the request names."""

    async def start(self, request: Any) -> None:
        # The advice of `OutcomeUnknown` leads a caller to pass the step's key.
        has_own_key = self._has_own_key(request) and key_of(request) != self._step.entry.key
        # One URL of a gateway can serve both reads and writes, as with GraphQL.
        is_compared = self._is_gateway and not has_own_key
        self._identity = identity_of(request, self._routing_names) if is_compared else self._target
        if observer := OBSERVER.get():
            self._resend = observer.on_write(request, self._is_gateway)
            # A tool has no retries of its own, and its failure costs a reply of the model.
            self._resends_left = MAX_RESENDS if observer.is_guarded and not self._is_gateway else 0
        try:
            if has_own_key:
                raise StepError(
                    f"the step {self._step.name!r} has its own key; remove the {KEY} header. A gateway "
                    "client that always sends one needs the credential from `lease.env()` instead"
                )
            await self._skip_known_dry_run(request)
            await self._announce()
        except (StepError, OutcomeUnknown) as error:
            if self._send or not self._is_gateway:
                refuse(error)
            self._refusal = error
            return await super().start(request)
        self._authorize(request)

    async def _skip_known_dry_run(self, request: Any) -> None:
        """Prepare a write whose earlier send has led to a request with a summary.

        Only the guard can tell whether the command is still the same, so each case leaves that to it.
        """
        step, entry = self._step, self._step.entry
        request.headers.pop(DENIED, None)
        is_resend = entry.outcome == "not_done" and entry.target == self._target and not step.sends
        if self._is_gateway or not (is_resend and self._approval_rounds_left):
            return
        if not (earlier := await summarized_request(self._session, entry.key)):
            return

        if earlier.get("cancel_reason") == "approval_denied":
            self._denied, request.headers[DENIED] = earlier, earlier["fingerprint"]
        elif earlier["state"] == "canceled":
            # This key can get no further approval, so the dry run is made under the next one.
            step.finding = entry.finding("spent")
        elif earlier["state"] == "queued" and (statement := await start_approved(self._session, earlier)):
            self._has_earlier_statement, request.headers[STATEMENT] = True, statement

    async def _drop_earlier_statement(self, request: Any, send: Send) -> None:
        """Prepare a dry run after all, because the statement is for another command or other rows."""
        self._has_earlier_statement, send.is_rejected = False, True
        del request.headers[STATEMENT]
        # A 412 would end the approval. The dry run shows first whether a larger request must replace it.
        self._step.finding = self._entry.finding("rejected")
        await self._announce()
        self._authorize(request)

    def _authorize(self, request: Any) -> None:
        self._set_key(request, self._entry.key)
        self._use_latest_grant(request)
        fit_headers(request.headers)

    async def _announce(self) -> None:
        step = self._step
        has_unused_key = step.entry is not UNRECORDED and not step.sends
        self._stop()
        self._send = step.admit(self._target, self._identity)
        try:
            if not self._is_gateway:
                await self._check_not_unguarded()
                await step.report(self._session)
                await step.announce(
                    self._session, target=self._target, route=await self._checked_route(step.entry)
                )
            # The cluster records a gateway write itself, so that needs an event only to get a key.
            elif not has_unused_key:
                await step.announce(self._session)
        except StepError as error:
            if error.code != "fingerprint_conflict":
                raise
            await self._raise_earlier_write(await self._current_entry())
        self._entry, self._is_announced = step.entry, True

    async def _check_not_unguarded(self) -> None:
        """Raise if the write has succeeded at a route without a guard, where the key protects nothing."""
        entry = self._step.entry
        if entry.is_unguarded:
            # The worker may have stopped between that flag and the finding.
            self._step.finding = entry.finding("done")
            raise await self._already_written(entry)

    def _stop(self) -> None:
        if self._send:
            self._send.stop()

    def follow_prepared(self, request: Any) -> None:
        try:
            super().follow_prepared(request)
        finally:
            self._stop()

    def on_send(self) -> str | None:
        if not self._send or self._is_redirect_after_success:
            return None
        # A prepared request can be sent late, or more than once.
        try:
            if not (self._is_announced and self._step.is_running and self._step.latest is self._send):
                block(self._announce())
        finally:
            has_ended = watch_send()
            self._is_announced, self._send.is_in_flight = False, lambda: not has_ended()
        return key_header(self._entry.key)[KEY]

    def __exit__(self, *_: object) -> None:
        self._note_flight(lambda: False)
        if self._send and (trace := trace_of(self._request)) and trace.is_unsent:
            self._send.is_rejected, self._step.finding = True, self._entry.finding("rejected")
        self._stop()

    async def receive(self, request: Any, response: Any) -> bool:
        step, send = self._step, self._send
        if not send or self._is_redirect_after_success or request.method != self._request.method:
            return await super().receive(request, response)

        response = deciding_response(request, response)
        if self._is_gateway and is_gateway_read(response):
            step.sends.pop(self._identity, None)
            return bool(self._resend and self._resend(request, response))

        if not self._is_gateway and _is_unguarded_success(response):
            record = partial(step.record_unguarded, finding=self._finding_in(response, "done"))
            await uninterrupted(self._session, record)

        # Otherwise a truncated body counts as a lost response, so that the caller can send the request again.
        await self._read(response)
        if self._is_gateway and await self._outlast_freeze(request, response):
            return True
        kind = evidence_in(response)
        is_unfit = kind == "rejected" and response.status_code in (409, 412)
        if self._has_earlier_statement and is_unfit and not claim_for(request, response):
            await self._drop_earlier_statement(request, send)
            return True
        if (self._resend and self._resend(request, response)) or self._add_positions(request, response):
            await self._prepare_resend(request, response, send)
            return True

        self._note_earlier_send(response)
        send.response, send.is_rejected = response, kind in ("rejected", "spent")
        send.stale_condition = stale_condition(request, response, is_invoked=bool(self.invoked))
        self._job.debug(
            "write %d got the status %d (%s)", self._entry.number, response.status_code, kind or "unknown"
        )
        if is_success(response):
            step.has_written, self._is_redirect_after_success = True, response.is_redirect
        if kind and not self._is_gateway:
            step.finding = self._finding_in(response, kind)
            await self._correct_route(step.finding)
        if is_success(response):
            return False

        if self._resends_left and is_lost_status(response.status_code):
            self._resends_left -= 1
            await self._session.io.sleep(RETRY_S)
        elif await self._is_key_spent(response, kind) and not self._has_new_key:
            self._job.debug("the key of write %d is spent, so the step gets another", self._entry.number)
            self._has_new_key = True
            send.is_rejected, send.has_earlier_send = True, False
        elif self._approval_rounds_left and (claim := claim_for(request, response)):
            await self._await_approval(request, send, claim)
        else:
            return False

        await self._announce()
        self._authorize(request)
        return True

    async def _prepare_resend(self, request: Any, response: Any, send: Send) -> None:
        """Continue a write that has got its version or its positions."""
        self._is_announced = True
        # A rejection by the upstream, unlike one by a guard or the gateway itself, has spent the key.
        if "Ringfence-Operation" in response.headers:
            send.is_rejected = True
            await self._announce()
            self._authorize(request)

    async def _await_approval(self, request: Any, send: Send, claim: Json) -> None:
        """Prepare the next send of a write that needs approval.

        Unless it is approved, it goes to the guard again first, so that a stale write reaches no approver.
        """
        step, session = self._step, self._session
        self._approval_rounds_left -= 1
        # An approved write asks again if its handler goes on to further changes that need approval.
        self._has_earlier_statement = False
        request.headers.pop(STATEMENT, None)
        # A guard that skips its dry run does not find the actions that depend on the rows.
        if request.headers.pop(DENIED, None) and self._denied and "summary" not in claim:
            claim["further_actions"] = self._denied.get("further_actions", [])
        await step.report(session)
        try:
            decision = await obtain(self._job, session, self._entry.key, claim, self._approval_deadline)
        except Error as error:
            if isinstance(error, ApprovalPending | ApprovalDenied):
                add_advice(error, _OWN_HANDLING)
            send.error = error
            raise
        self._job.debug("the request to approve write %d is %s", self._entry.number, decision.kind)

        if decision.statement:
            request.headers[STATEMENT] = decision.statement
        elif decision.kind == "approved":
            self._approval_rounds_left = 0
        elif decision.kind == "spent":
            # An approved send under this key may still be on its way.
            entry = await step.settle(session)
            if entry.outcome != "not_done":
                await self._raise_earlier_write(entry)
            step.finding = entry.finding("spent")

    async def _is_key_spent(self, response: Any, kind: str | None) -> bool:
        """Return whether the key belongs to a request without effect. Raise if that request has had one."""
        is_conflict = self._is_gateway and response.headers.get("Ringfence-Error") == "fingerprint_conflict"
        if self._is_gateway and not is_conflict:
            self._raise_refusal(response)
        # A service can reject a reworded request before it looks up the key. At a gateway, it may be a read.
        was_done = self._entry.outcome == "done" and not self._is_gateway
        if not (is_conflict or kind == "done" or was_done):
            return kind == "spent"

        entry = await self._current_entry()
        if not is_conflict or entry.outcome not in ("not_done", "lost"):
            await self._raise_earlier_write(entry)
        self._step.finding = entry.finding("spent")
        return True

    async def _current_entry(self) -> Entry:
        entry = await self._step.settle(self._session)

        # The operation of a key can outlast the job's earlier history.
        if self._is_gateway and not entry.target and (operation := await find(self._session, entry.key)):
            outcomes: dict[str, Outcome] = {"succeeded": "done", "running": "unknown", "unknown": "unknown"}
            outcome = outcomes.get(operation["state"], "not_done")
            entry = replace(entry, operation=operation["id"], outcome=outcome, target=self._target)
        return entry

    async def _already_written(self, entry: Entry) -> AlreadyWritten:
        error = await super()._already_written(entry)
        self._step.has_written = True
        return error


def _is_unguarded_success(response: Any) -> bool:
    return is_success(response) and "Ringfence-Outcome" not in response.headers


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def exchange_for(
    job: HeldJob,
    step: Step | None,
    request: Any,
    is_gateway: bool,
    name: str | None,
    approval_wait_s: float | None = None,
) -> JobExchange:
    if is_gateway and is_mcp(request) and not job.is_resumed:
        return McpExchange(job, request, is_gateway)
    if step:
        return StepExchange(step, request, is_gateway, approval_wait_s)
    if job.is_resumed and is_write(request):
        return ResumedExchange(job, request, is_gateway, name)
    if is_gateway:
        return JobExchange(job, request, is_gateway)
    refuse_unnamed(job.lease.run, unnamed())
