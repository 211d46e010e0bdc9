"""Sends each lookup to the database of its write, and knows when it cannot show that it has."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from .._common.log import warn_once
from .._keys.route import DATABASE, GUARD, SELECTS, Part, Parts, Route
from .._transport.session import Session
from ..errors import Unavailable
from .advice import resolve_command
from .lookup import GuardRecord, LookupResult, Lookups, origin_of, url_of
from .moves import declaration_for
from .probes import Probes, Verdict, database_of
from .records import Entry

MAX_KEYS = 50
_CREDENTIAL_HEADER = re.compile(r"(?!\?).*(auth|cookie|key|secret|session|token)")


class Found(NamedTuple):
    """A guard's record of one write, if it has one."""

    entry: Entry
    record: GuardRecord | None
    result: LookupResult
    is_same_database: bool


class ResendCheck(NamedTuple):
    is_allowed: bool
    route: Route | None
    """The route to record if it is allowed."""


class Routing:
    """The credentials of this attempt's writes are kept only here, in memory."""

    def __init__(self, job: str, lookups: Lookups) -> None:
        self._job, self._lookups = job, lookups
        self.names = lookups.names
        self.has_probes = not self.names.is_complete
        self.unreachable: str | None = None
        """An origin that has not responded to the latest lookups."""
        self._probes = Probes(job, lookups)
        self._sent: dict[str, Parts] = {}
        self._revealed: dict[tuple[str, Part], Part] = {}
        self._credentials: dict[str, Parts] = {}

    def note_write(self, key: str, target: str, parts: Parts) -> None:
        self._sent[key] = parts
        self.note_credentials(target, parts)

    def note_credentials(self, target: str, parts: Parts) -> None:
        origin = origin_of(url_of(target))
        self._revealed.update({(origin, part.digested(self._job)): part for part in parts})
        self._credentials[origin] = tuple(part for part in parts if _CREDENTIAL_HEADER.match(part.name))

    async def route_of(self, session: Session, target: str, parts: Parts) -> Route | None:
        """Return the route to record for a write."""
        probed = await self._probes.before_write(session, target, parts) if self.has_probes else None
        route = probed or self.names.route_of(self._job, parts)
        return route if route != Route() else None

    async def corrected_route(self, session: Session, entry: Entry, guard: str | None = None) -> Route | None:
        """Return a better route for a write that has been sent. `guard` is from its successful response."""
        parts = self._sent.get(entry.key)
        if not (self.has_probes and parts and entry.target and entry.outcome == "unknown"):
            return None
        if guard:
            route = await self._probes.after_success(session, entry.target, parts, guard)
        else:
            route = await self._probes.after_failure(session, entry.target, parts)
        return None if route == entry.route else route

    async def check_resend(
        self, session: Session, entry: Entry, parts: Parts, route: Route | None
    ) -> ResendCheck:
        """Check that a request reaches the database in which the entry's key protects it."""
        is_allowed = parts == self._sent.get(entry.key)
        if not is_allowed:
            entry = replace(entry, route=await self.corrected_route(session, entry) or entry.route)
            is_allowed = await self._may_resend(session, entry, parts, route)

        # The worker may stop before it can probe for this request, so it keeps what is known of the database.
        was_probed = self._probed(entry.route, SELECTS) or self._probed(entry.route, DATABASE)
        return ResendCheck(
            is_allowed, entry.route if was_probed and not self._probed(route, SELECTS) else route
        )

    async def _may_resend(self, session: Session, entry: Entry, parts: Parts, route: Route | None) -> bool:
        recorded, selectors = self._recorded_identity(entry), self._probed(entry.route, SELECTS)
        has_route = recorded == self._identity(parts) and (
            self._probed(route, SELECTS) <= selectors <= self._digests(parts)
        )
        if has_route and self._probed(entry.route, DATABASE) <= self._digests(parts):
            return True

        # A service that answers no lookups can show nothing, so its retry is sent.
        result = await self._lookups.send(session, str(entry.target), parts, [entry.key])
        if not result or entry.key in result.records or self._is_guard_of(entry, result):
            return True
        # Only the credential is new, which is usual unless it has led to another database.
        if has_route:
            return not self._is_other_database(entry, result)
        if await self._leads_to_same_database(session, entry, parts):
            return True

        # A stored history can lack the route, even for a service that rejects a request without one.
        return not (recorded or selectors or await self._find_batch(session, [entry], responses=False))

    async def _leads_to_same_database(self, session: Session, entry: Entry, parts: Parts) -> bool:
        if (earlier := self._parts_of(entry)) is not None:
            with suppress(Unavailable):
                compared = await self._probes.compare(
                    session, str(entry.target), earlier, parts, is_patient=True
                )
                return compared.verdict is Verdict.SAME
        return False

    async def find(self, session: Session, entries: Iterable[Entry], responses: bool) -> list[Found]:
        """Return the records of those writes whose service answers lookups."""
        found: list[Found] = []
        outages: dict[str, Unavailable] = {}
        for batch in self._batches(entries):
            origin = _origin_of(batch[-1])
            if origin not in outages:
                try:
                    found += await self._find_batch(session, batch, responses)
                except Unavailable as error:
                    outages[origin] = error

            # A service that is down may be in the middle of a restore.
            done = [each for each in batch if each.outcome == "done" and each.guard]
            if origin in outages and done:
                command = resolve_command(self._job, done[0].label, "--done")
                raise Unavailable(
                    f"{outages[origin]}. {declaration_for(origin)}. If its database is gone, check the data "
                    f"and run {command}"
                )
        self.unreachable = next(iter(outages), None)
        return found

    async def check_moves(self, session: Session, history: Iterable[Entry]) -> None:
        """Raise unless each service that has moved shows the database that it had at its old address."""
        services = defaultdict(list)
        for entry in history:
            if entry.old_target:
                services[origin_of(url_of(entry.old_target))].append(entry)

        for old, entries in services.items():
            results: dict[int, LookupResult] = {}
            batches = list(self._batches(entries))
            for batch in batches:
                for each in await self._find_batch(session, batch, responses=False):
                    results[each.entry.number] = each.result
            if failure := self._unproven([each for batch in batches for each in batch], results):
                raise self._move_error(old, *failure)

    def _unproven(self, entries: list[Entry], results: dict[int, LookupResult]) -> tuple[Entry, str] | None:
        """Return a write whose database the lookups may not have reached, and the reason."""
        answered = [(each, results[each.number]) for each in entries if each.number in results]
        proven = {
            (each.route, _identity_of(result)) for each, result in answered if self._shows(each, result)
        }

        for entry in entries:
            result = results.get(entry.number)
            is_same = self._shows(entry, result) if result else None
            if is_same is False:
                return entry, "has another database"
            # A write without an effect cannot be repeated.
            if is_same or entry.is_unwritten:
                continue
            if not result:
                return entry, "does not answer lookups (pass a client with its credentials and CA as `http`)"
            # A write without a response names no database, but another on its route can.
            if not result.guard or (entry.route, _identity_of(result)) not in proven:
                return entry, "cannot be shown to have the same database"
        return None

    def _shows(self, entry: Entry, result: LookupResult) -> bool | None:
        """Return whether a lookup has reached the database of a write, or `None` if nothing shows that."""
        # A copy has the records too, so the IDs come first.
        if database_of(entry.guard) and database_of(result.guard):
            return database_of(entry.guard) == database_of(result.guard)
        if _route_of(entry).has(DATABASE) and database_of(result.guard):
            return not self._is_other_database(entry, result)
        return entry.key in result.records or self._is_guard_of(entry, result) or None

    def _move_error(self, old: str, entry: Entry, problem: str) -> Unavailable:
        command = resolve_command(self._job, entry.label, "--done|--again")
        return Unavailable(
            f"job {self._job!r} has written nothing more: {_origin_of(entry)} {problem}, and the write "
            f"{entry.label!r} went to {old}; correct `moved`, or check the data and run {command}"
        )

    def _batches(self, entries: Iterable[Entry]) -> Iterator[list[Entry]]:
        """Group the writes that one lookup can cover. Those with the same guard are in one database."""
        groups = defaultdict(list)
        for entry in entries:
            if entry.target and not (entry.operation or entry.resolution) and entry.outcome != "lost":
                groups[entry.guard or (entry.target, entry.route, self._sent.get(entry.key))].append(entry)
        for group in groups.values():
            yield from (group[start : start + MAX_KEYS] for start in range(0, len(group), MAX_KEYS))

    async def _find_batch(self, session: Session, batch: list[Entry], responses: bool) -> list[Found]:
        last, keys = batch[-1], [each.key for each in batch]
        for parts in dict.fromkeys(self._candidates(last, responses)):
            if result := await self._lookups.send(session, str(last.target), parts, keys, responses):
                is_same = self._is_guard_of(last, result) or self._has_route_of(last, parts, result)
                return [Found(each, result.records.get(each.key), result, is_same) for each in batch]

        warn_once(
            f"{_origin_of(last)} does not answer lookups, so unknown or lost writes cannot be found there; "
            "pass a client with its credentials and CA to `take` as `http`, or add lookups to its guard"
        )
        return []

    def _candidates(self, entry: Entry, responses: bool) -> Iterator[Parts]:
        """Yield the parts with which to try a lookup. The write's own credential may have expired."""
        stored, exact = _route_of(entry).stored, self._parts_of(entry)
        latest = self._credentials.get(_origin_of(entry), ()) if self._lookups.http is None else ()

        # A guard shows a response only to the account that made the write.
        if exact is not None and not (responses and exact == stored and entry.key not in self._sent):
            yield exact
        yield (*latest, *stored)
        yield stored

    def _parts_of(self, entry: Entry) -> Parts | None:
        """Return the parts of an entry's write, unless this attempt lacks a withheld value."""
        if entry.key in self._sent:
            return self._sent[entry.key]
        route = _route_of(entry)
        selectors = self._probed(route, SELECTS)
        withheld = [part for part in route.withheld if self.names.counts(part) or part in selectors]
        revealed = [self._revealed.get((_origin_of(entry), part)) for part in withheld]
        return (*route.stored, *filter(None, revealed)) if all(revealed) else None

    def _is_guard_of(self, entry: Entry, result: LookupResult) -> bool:
        if not result.guard:
            return False
        withheld = entry.route.withheld if entry.route else ()
        return result.guard == entry.guard or Part(GUARD, result.guard).digested(self._job) in withheld

    def _has_route_of(self, entry: Entry, parts: Parts, result: LookupResult) -> bool:
        """The caller's client can supply a withheld value, or replace one that the lookup was given."""
        digests = self._digests(result.parts)
        has_credential = self._probed(entry.route, DATABASE) <= digests
        if entry.outcome == "unknown" and not has_credential and self._is_other_database(entry, result):
            return False
        has_selectors = self._probed(entry.route, SELECTS) <= digests
        identity = self._recorded_identity(entry)
        return has_selectors and self._identity(parts) <= identity <= self._identity(result.parts)

    def _is_other_database(self, entry: Entry, result: LookupResult) -> bool:
        """Whether a lookup has reached a database that a restart or a failover cannot explain."""
        database = database_of(result.guard)
        return bool(
            database and Part(DATABASE, database).digested(self._job) not in _route_of(entry).withheld
        )

    def _probed(self, route: Route | None, flag: str) -> set[Part]:
        """Return the digests of a route that has this flag. A worker's declaration overrules any probe."""
        return route.digests(self._job) if self.has_probes and route and route.has(flag) else set()

    def _digests(self, parts: Parts) -> set[Part]:
        return {part.digested(self._job) for part in parts}

    def _recorded_identity(self, entry: Entry) -> set[Part]:
        if entry.key in self._sent:
            return self._identity(self._sent[entry.key])
        return self.names.identity_of(self._job, _route_of(entry))

    def _identity(self, parts: Parts) -> set[Part]:
        return self.names.identity_of(self._job, self.names.route_of(self._job, parts))


def _identity_of(result: LookupResult) -> str | None:
    return database_of(result.guard) or result.guard


def _route_of(entry: Entry) -> Route:
    return entry.route or Route()


def _origin_of(entry: Entry) -> str:
    return origin_of(url_of(str(entry.target)))
