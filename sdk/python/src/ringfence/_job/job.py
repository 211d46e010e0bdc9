"""One attempt at a job: its requests to the cluster, and the settling of its history."""

import itertools
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import httpx

from .._common.log import log
from .._common.time import now
from .._common.types import Json, present
from .._transport.session import Call, Session
from ..errors import Error, OutcomeUnknown, StepError
from .advice import add_advice, finish_warnings, resolve_command
from .deferral import DeferredBegins
from .history import History, history_of
from .lookup import Lookups
from .moves import Moves, declaration_for
from .records import Begin, End, Entry, Finding, FindingKind, JobRecord, Update, Write, to_json
from .refused import Refusals
from .responses import stored_responses
from .routing import Found, Routing
from .step_reads import JobReads

if TYPE_CHECKING:
    from .call import StepResult
    from .takeover import Takeover

# The time that a gateway gets to report a write that was in flight during the takeover.
REPORT_WAIT_S = 15
POLL_S = 0.25
MAX_FINDINGS = 500
MAX_RESPONSES = 200
MAX_RESULT_BYTES = 32 << 10


class HeldJob:
    """The methods take a session, because a blocking client can write under an asynchronous lease."""

    def __init__(self, lease: "Takeover", path: str, labels: Json, lookups: Lookups, moves: Moves) -> None:
        self.lease, self.attempt = lease, int(labels["strict_attempt"])
        self.undone_work: Json = {}
        """The fields of the request to finish that list the job's unapplied calls."""
        self.should_withdraw = False
        """Whether finishing also withdraws the job's gateway, MCP and run-once requests for approval."""
        self.lookups, self.moves = lookups, moves
        self.routing = Routing(lease.job, lookups)
        self.is_resumed = self.is_adopting = False
        self.finish_refusal: str | None = None
        """If set, the job cannot finish, and this is the error's message."""
        self.has_stray_write = False
        """Whether a write outside any step was refused."""
        self.entries: dict[str, Entry] = {}
        """The entries as the cluster last returned them, by key."""
        self._has_all_changes = self.attempt == 1 and "history_incomplete" not in labels
        """Whether every change to the history has been in the response to an event."""
        self.reads = JobReads(self)
        self.refusals = Refusals(self)
        self.calling: list[str] = []
        self.returned: set[str] = set()
        self.replayable: dict[str, tuple[Begin, StepResult]] = {}
        """The finished steps that can be called again: tool calls, and those whose caller was cancelled."""
        self._path = path
        self._sequence = itertools.count(1)
        self.begins = DeferredBegins(self._sequence)
        self._missing: dict[str, Entry] = {}

    def debug(self, message: str, *args: object) -> None:
        log.debug(f"job %r: {message}", self.lease.job, *args)

    def session(self, blocking: bool) -> Session:
        return replace(self.lease.run.session, blocking=blocking)

    async def _send(self, session: Session, call: Call) -> Json:
        self.lease.grant()
        try:
            return dict((await session.send(call)).body)
        except Error as error:
            self.lease.raise_if_lost(error)
            if self.routing.unreachable and isinstance(error, OutcomeUnknown) and needs_settling(error):
                add_advice(error, declaration_for(self.routing.unreachable))
            raise

    async def read(self, session: Session) -> JobRecord:
        job = JobRecord.parse(await self._send(session, Call("GET", self._path)))
        if self.moves:
            job = self.moves.job(job)
        self.begins.observe(job)
        self._has_all_changes = False
        self.entries.update({entry.key: entry for entry in job.history})
        return job

    async def _record(
        self, session: Session, kind: str, event: object, step: str = "", sequence: int | None = None
    ) -> Update:
        """Send an event, with the `begin` of `step` if that is deferred."""
        deferred = self.begins.pending.get(step)
        body = present(
            sequence=sequence or next(self._sequence),
            event={kind: to_json(event)},
            begin=deferred and to_json(deferred.begin),
        )
        try:
            update = Update.parse(await self._send(session, Call("POST", f"{self._path}/history", body)))
        except BaseException:
            self._has_all_changes = False
            raise
        if not update.entry or update.reset:
            self._has_all_changes = False
        if self.moves:
            update = self.moves.update(update)

        self.begins.pending.pop(step, None)
        if update.entry:
            self.entries[update.entry.key] = update.entry
        return update

    async def begin(self, session: Session, begin: Begin) -> Update:
        if not self.moves:
            return await self._record(session, "begin", begin)

        # The arguments can contain the service's URL, and the cluster has only their digest.
        *others, last = self.moves.digests_for(begin.step, begin.arguments)
        for digest in others:
            try:
                return await self._record(session, "begin", replace(begin, arguments=digest))
            except StepError as error:
                if error.code != "fingerprint_conflict":
                    raise
        return await self._record(session, "begin", replace(begin, arguments=last))

    async def end(self, session: Session, end: End) -> Update:
        return await self._record(session, "end", end, end.step)

    async def report(self, session: Session, findings: list[Finding]) -> None:
        for start in range(0, len(findings), MAX_FINDINGS):
            await self._record(session, "report", findings[start : start + MAX_FINDINGS])

    async def report_repeat(self, session: Session, step: str) -> None:
        """Keep a retry that starts at the second call of a name from replaying the first."""
        self.debug("the name %r is used twice", step)
        await self._record(session, "repeat", step, step, self.begins.sequence_of(step))

    async def read_boundary(self, session: Session) -> int:
        """Return a number that separates the gateway reads so far from the later ones."""
        return (await self._record(session, "mark", {})).mark

    async def adopt(self, session: Session) -> None:
        """Let a gateway write without a step's key be the write of the one step that is running."""
        if self.is_adopting or self.is_resumed:
            return
        for step in self.begins.disable() or [""]:
            await self._record(session, "adopt", {}, step, self.begins.sequence_of(step))
        self.is_adopting = True
        self.debug("the running step now adopts the writes of other clients")

    async def announce(self, session: Session, write: Write) -> Entry:
        """Record a write that is about to be sent, and return its entry."""
        try:
            update = await self._record(session, "send", write, write.step or "")
        except OutcomeUnknown as error:
            if not needs_settling(error):
                raise
            await self.settle(session)
            update = await self._record(session, "send", write, write.step or "")

        assert update.entry
        self.debug("write %d is about to be sent", update.entry.number)
        return update.entry

    async def correct_route(self, session: Session, entry: Entry, guard: str | None = None) -> Entry:
        """Record a write again if a probe has found out more about its route, and return its entry."""
        # A failure here must not look like a failed write.
        with suppress(Error):
            if route := await self.routing.corrected_route(session, entry, guard):
                write = Write(key=entry.key, name=entry.name) if self.is_resumed else Write(entry.name)
                target = entry.target_to_record(entry.target)
                return await self.announce(session, replace(write, target=target, route=route))
        return entry

    async def take_over(self, session: Session) -> None:
        """Settle the history of the earlier attempts. Its lookups must not go to another database."""
        if self.moves:
            await self.routing.check_moves(session, (await self.read(session)).history)
        await self.settle(session)

    async def settle(self, session: Session, only: int | None = None) -> JobRecord:
        """Bring the history up to date with the targets, and return the job. `only` selects one entry."""

        async def read_selected() -> JobRecord:
            job = await self.read(session)
            return replace(job, history=[each for each in job.history if only in (None, each.number)])

        job, deadline = await read_selected(), now() + REPORT_WAIT_S
        while any(each.is_in_flight for each in job.history) and now() < deadline:
            await session.io.sleep(POLL_S)
            job = await read_selected()

        return await read_selected() if await self._report_differences(session, job.history) else job

    async def _report_differences(self, session: Session, history: list[Entry]) -> bool:
        """Return whether a guarded service's records differ from the history."""
        findings = []
        for found in await self.routing.find(session, history, responses=False):
            entry, record = found.entry, found.record
            if not (record or found.is_same_database):
                self.debug("write %d stays %s, as another database may have it", entry.number, entry.outcome)
            elif kind := _kind_of(found):
                self.debug("a lookup shows that write %d is %s", entry.number, kind)
                findings.append(entry.finding(kind, record.status if record else None, found.result.guard))

        await self.report(session, findings)
        return bool(findings)

    def _known_history(self) -> list[Entry] | None:
        """Return the history, unless the cluster may know more. An unfinished step can change unseen."""
        entries = sorted(self.entries.copy().values(), key=lambda each: each.number)
        is_final = all(
            each.is_finished and not each.undoes and each.number == number
            for number, each in enumerate(entries, 1)
        )
        return entries if self._has_all_changes and is_final else None

    async def responses(self, session: Session, entries: list[Entry]) -> dict[int, httpx.Response]:
        return await stored_responses(session, self.routing, entries)

    def result_problem(self, text: str) -> str | None:
        """Return why the cluster must not store a result."""
        run = self.lease.run
        # Every renewal brings another grant, but all of them have the same header.
        header, dot, _ = self.lease.hold.grant.partition(".")
        if len(text.encode()) > MAX_RESULT_BYTES:
            return "exceeds 32 KiB"
        if any(secret and secret in text for secret in (run.session.token, run.creator.token, header + dot)):
            return "contains a credential or a grant"
        return None

    def unknown(self, entry: Entry, subject: str) -> OutcomeUnknown:
        """Return the error for a write that may have taken effect, with what helps most first."""
        advice = "call the step again" if entry.called_in else "send the same request again"
        resolve = f"check the target and run `ringfence op resolve {entry.operation}`"
        if entry.operation and entry.outcome == "unknown" and not entry.is_in_flight:
            advice = f"{resolve}. Until then, another call helps only if the target recognizes retries"
        else:
            advice += f", or {resolve if entry.operation else 'let the job fail and retry'}"
        command = resolve_command(self.lease.job, entry.label, "--done|--again")
        advice += f". If the job stays stuck, a person can run {command}"

        problem = {"operation": entry.operation}
        error = OutcomeUnknown(f"{subject} may have taken effect; {advice}", problem=problem)
        error.key = entry.key or None
        return error

    async def resume(self, session: Session) -> History:
        self.begins.stop("a job uses either steps or `resume()`, so remove one of them", self.calling)
        # The takeover has settled the writes of earlier attempts, but not those of this one.
        if self.is_resumed:
            await self.settle(session)
        await self._record(session, "resume", {})
        job = await self.read(session)
        done = [each for each in job.history if each.outcome == "done"]
        history = history_of(job, await self.responses(session, done[-MAX_RESPONSES:]))

        if not self.is_resumed:
            self._missing = {each.key: each for each in job.history if each.is_missing}
        self.is_resumed = True
        self.debug("the attempt has resumed, so its writes are new")
        return history

    async def take_missing_key(self, session: Session, name: str | None, target: str) -> str | None:
        """Return the key of the write that a resumed one repeats, which an undeclared route can hide."""
        matches = [
            each for each in self._missing.copy().values() if (each.name, each.target) == (name, target)
        ]
        history = (await self.read(session)).history if matches else []
        for entry in matches:
            # The key keeps its position in the history, which must show the effects in their order.
            own, *later = history[entry.number - 1 :]
            is_last = (own.is_unwritten or own.is_missing) and all(each.is_unwritten for each in later)
            if self._missing.pop(entry.key, None) and is_last:
                self.debug("write %d is repeated under its key", entry.number)
                return entry.key
        return None

    async def prepare_end(self, session: Session) -> JobRecord:
        """Report any write that a restore has lost, which keeps the cluster from ending the job."""
        if (history := self._known_history()) is None:
            job = await self.settle(session)
        elif await self._report_differences(session, history):
            job = await self.read(session)
        else:
            job = JobRecord(history, may_be_incomplete=False, was_resumed=False, attention=None)
        self.begins.stop("wait for it before the job ends")
        return job

    async def prepare_finish(self, session: Session) -> None:
        if self.finish_refusal:
            raise StepError(self.finish_refusal, code="invalid_transition")
        job = await self.prepare_end(session)

        # A resumed attempt has seen the history.
        if not self.is_resumed:
            for warning in finish_warnings(job, self.attempt):
                log.warning("job %r: %s", self.lease.job, warning)


def needs_settling(error: OutcomeUnknown) -> bool:
    """Return whether the cluster rejected an event because of an unknown write, rather than not respond."""
    return error.problem.get("field") == "step"


def _kind_of(found: Found) -> FindingKind | None:
    outcome, state = found.entry.outcome, found.record and found.record.state
    if state == "succeeded":
        return None if outcome == "done" else "done"
    if outcome == "done":
        # An unguarded route keeps no records, so a missing one shows no loss, even if it has a guard by now.
        had_guard = found.entry.guard or (found.result.is_fenced and not found.entry.is_unguarded)
        return "lost" if had_guard else None
    if outcome == "unknown" and state == "failed":
        return "spent"
    return "absent" if outcome == "unknown" and not state and found.result.is_fenced else None
