"""Stores read positions with a step's result, so that its replay does not pass for a fresh read."""

import json
from typing import TYPE_CHECKING

from .._common.types import present
from .._request.actions import Event
from .._request.invocation_reads import Draft
from .._request.position_header import PositionHeader
from .._request.reads import RunReads, StepReads, location_of, reads_of
from .._request.remembered import ALL_WRITES, direct_reads, header_of, url_of
from .records import Begin, Entry

if TYPE_CHECKING:
    from .call import StepResult
    from .job import HeldJob

_MAX_BYTES = 16 << 10
# No write can be built on the result of a function that returns nothing. The second is TypeScript's.
_EMPTY_RESULTS = ("null", '{"$ringfence":"undefined","value":null}')


def saved_in(stored: str | None, member: str = "reads") -> dict[str, str] | None:
    """Return a result's headers by origin, or `None` if its worker has stored none that this one knows."""
    try:
        return {origin: str(each) for origin, each in json.loads(stored or "")[member].items()}
    except (ValueError, LookupError, TypeError, AttributeError):
        return None


def _read_urls_in(stored: str | None) -> list[str]:
    try:
        return list(map(str, json.loads(stored or "")["read_urls"]))
    except (ValueError, LookupError, TypeError):
        return []


def _changes_in(stored: str | None) -> list[Event]:
    try:
        return [list(map(str, each)) for each in json.loads(stored or "")["changes"]]
    except (ValueError, LookupError, TypeError):
        return []


def _open_retries(step: StepReads) -> dict[str, str]:
    """Return a step's refreshes for rejected writes that have not succeeded yet, by target."""
    retries = {}
    for target, reads in step.refreshed.items():
        if target not in (ALL_WRITES, step.target) and step.reader.refreshed(target):
            retries[target] = str(header_of([], reads))
    return retries


class JobReads:
    """The reads of one attempt's steps."""

    def __init__(self, job: "HeldJob") -> None:
        self._job = job
        self._stale: dict[str | None, int] = {}
        """The numbers of the steps that have ended with a 412."""
        self._is_loaded = self._has_fixed_draft = False
        self._drafts: dict[str, Draft] = {}
        """The positions of the steps that have returned a value without a write, by name."""

    def drafts(self) -> list[Draft]:
        return list(self._drafts.copy().values())

    @property
    def _run(self) -> RunReads:
        return reads_of(self._job.lease.run)

    def load_stale_steps(self) -> None:
        """Take them from the history of earlier attempts, before a `begin` clears that flag."""
        with self._run.lock:
            if not self._is_loaded:
                self._is_loaded = True
                for entry in sorted(self._job.entries.copy().values(), key=lambda each: each.number):
                    self.note_end(entry)

    def start(self, begin: Begin, entry: Entry) -> StepReads:
        # A retry of the job has not seen the 412. Without this, an earlier step's replay would make it recur.
        stale = self._stale.copy()
        was_reset = begin.rerunnable and 0 < entry.number < max(stale.values(), default=0)
        # A draft that cannot run again may still be the basis of the write.
        reads = StepReads(self._run.reader(), f"step {begin.step}")
        if not self._has_fixed_draft and (was_reset or begin.step in stale):
            # A draft's new result replaces the old one for every later step.
            reads.redone_for = ALL_WRITES if was_reset else reads.target
        return reads

    def note_end(self, entry: Entry) -> None:
        self._stale.pop(entry.name, None)
        if entry.is_stale:
            self._stale[entry.name] = entry.number

    def stored(self, result: str | None, reads: StepReads | None) -> str | None:
        """Return as many of a result's positions as fit. A result without any counts as stale."""
        if not (result and reads):
            return None
        with self._run.lock:
            changes = present(changes=reads.changes or None)
            writes = present(changes=[each for each in reads.changes if each[0] == "write"] or None)
            if result in _EMPTY_RESULTS:
                # The step leaves no read result, but its write has outdated those of other steps.
                choices = [changes, writes] if changes else []
            else:
                save, retries = self._run.remembered.save, _open_retries(reads)
                whole = {"reads": save(reads.reader, reads.refreshed.get(ALL_WRITES, {})), **changes}
                least = {"reads": save(reads.reader, {})}
                urls = [each for each in reads.read_urls if not reads.reader.actions.is_outdated(each)]
                choices = [
                    whole | present(retries=retries or None, read_urls=urls or None),
                    least | writes,
                    least,
                ]
        texts = (json.dumps(each, separators=(",", ":")) for each in choices)
        return next((text for text in texts if len(text) <= _MAX_BYTES), None)

    def note_result(self, begin: Begin, result: "StepResult") -> None:
        if result.is_replay:
            self._replay_requests(result)
        self._drafts.pop(begin.step, None)
        if result.text in _EMPTY_RESULTS:
            return
        saved = saved_in(result.read_positions)
        if result.entry.is_unwritten and not begin.tool:
            self._drafts[begin.step] = saved
        self._has_fixed_draft |= saved != {} and result.entry.is_unwritten and not begin.rerunnable
        if result.is_replay:
            with self._run.lock:
                self._run.remembered.restore(self._run.reader(), saved)
                for target, text in (saved_in(result.read_positions, "retries") or {}).items():
                    self._run.reader().restore(target, direct_reads(PositionHeader.parse(text)))

    def _replay_requests(self, result: "StepResult") -> None:
        """A replayed write outdates the reads of what it has changed, as it did when it was sent."""
        method, _, address = (result.entry.target or "").partition(" ")
        with self._run.lock:
            actions = self._run.reader().actions
            if address and result.entry.outcome == "done":
                url = url_of(*location_of(address))
                actions.note_write(url)
                if method == "PUT":
                    actions.note_save(url, writer="")
            for url in _read_urls_in(result.read_positions):
                actions.note_read(url)
            actions.replay(_changes_in(result.read_positions))
