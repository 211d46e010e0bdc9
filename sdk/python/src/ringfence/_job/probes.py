"""Finds out which parts of a write select its database, by comparing the IDs that empty lookups return.

A probe must not spend a single-use token. Before a write, the worker therefore sends its credential only to
a service that has answered without any. Otherwise it probes after the write, which has used the token.
"""

import re
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from .._common.log import log
from .._keys.route import DATABASE, GUARD, SELECTS, Part, Parts, Route
from .._transport.session import Session
from ..errors import Unavailable
from .lookup import Lookups, origin_of, url_of

# After this many probes have found nothing at an origin, the IDs in its responses show when to probe again.
MAX_IDLE_PROBES = 3
# A guard without PostgreSQL has an ID for each replica. In this order, two routes meet even if replicas take
# turns.
_TURNS = (0, 1, 1, 1, 0, 0, 1, 0)
_DATABASE_ID = re.compile(r"db\.(\w+)\.\w+")


class Verdict(Enum):
    SAME = auto()
    APART = auto()
    REFUSED = auto()
    """A route is not answered, as for lack of a credential."""
    UNCLEAR = auto()
    """A route leads to replicas whose IDs differ."""


class Comparison(NamedTuple):
    verdict: Verdict
    guard: str | None = None
    """The ID that the second route has returned."""


@dataclass
class _Service:
    """The probes of one origin, with the same values for the usual routing names."""

    probes_left: int = MAX_IDLE_PROBES
    plain_guards: set[str] = field(default_factory=set)
    """The IDs that writes have reached although no other part selected their database."""


def database_of(guard: str | None) -> str | None:
    """Return the part of an ID that outlasts a restart or a failover. Physical copies share it."""
    match = _DATABASE_ID.fullmatch(guard or "")
    return match[1] if match else None


class Probes:
    """The results of one attempt's probes. An outage is no evidence, so it leaves a route as it is."""

    def __init__(self, job: str, lookups: Lookups) -> None:
        self._job, self._lookups, self._names = job, lookups, lookups.names
        self._services: defaultdict[tuple[str, Parts], _Service] = defaultdict(_Service)
        self._selecting: dict[tuple[str, Parts], Route] = {}
        self._plain: set[tuple[str, Parts]] = set()

    async def before_write(self, session: Session, target: str, parts: Parts) -> Route | None:
        """Return the write's route, if a part without a usual name selects its database."""
        service = self._service(target, parts)
        if service.probes_left > 0 and not (self._may_spend_token(parts) or self._is_known(target, parts)):
            with suppress(Unavailable):
                await self._probe(session, target, parts, is_sent=False)
        return self._selecting.get((_origin(target), parts))

    async def after_success(self, session: Session, target: str, parts: Parts, guard: str) -> Route | None:
        """Like `before_write`, for a write whose response has named its guard."""
        service = self._service(target, parts)
        is_new = guard not in service.plain_guards and (service.probes_left > 0 or database_of(guard))
        if is_new and not self._is_known(target, parts):
            with suppress(Unavailable):
                await self._probe(session, target, parts, is_sent=True)
                if (_origin(target), parts) not in self._selecting:
                    service.plain_guards.add(guard)
        return self._selecting.get((_origin(target), parts))

    async def after_failure(self, session: Session, target: str, parts: Parts) -> Route | None:
        """Like `before_write`, for a write of unknown outcome. Its retry may have another credential."""
        if not self._is_known(target, parts):
            with suppress(Unavailable):
                await self._probe(session, target, parts, is_sent=True)
                if (_origin(target), parts) not in self._selecting:
                    return await self._route_with_database(session, target, parts)
        return self._selecting.get((_origin(target), parts))

    async def compare(
        self, session: Session, target: str, first: Parts, second: Parts, is_patient: bool = False
    ) -> Comparison:
        """Compare the databases of two routes. The second is tried only after the first has been answered."""
        guards: tuple[set[str], set[str]] = set(), set()
        for turn in _TURNS:
            guard = await self._guard_at(session, target, (first, second)[turn], is_patient)
            if not guard:
                return Comparison(Verdict.REFUSED)
            if guard in guards[1 - turn]:
                return Comparison(Verdict.SAME, guard)
            guards[turn].add(guard)

            databases = [set(map(database_of, each)) for each in guards]
            if turn and None not in databases[0] | databases[1] and databases[0].isdisjoint(databases[1]):
                return Comparison(Verdict.APART, guard)

        # Each route has kept to an ID of its own, which replicas of one service would not do.
        if len(guards[0]) == len(guards[1]) == 1:
            return Comparison(Verdict.APART, guards[1].pop())
        return Comparison(Verdict.UNCLEAR)

    async def _probe(self, session: Session, target: str, parts: Parts, is_sent: bool) -> None:
        service, named = self._service(target, parts), self._named(parts)
        service.probes_left -= 1
        verdict, guard = await self.compare(session, target, named, parts)
        log.debug("job %r: the routes to %s compare as %s", self._job, target, verdict.name)

        selectors: Parts = ()
        if verdict is Verdict.SAME and guard:
            service.plain_guards.add(guard)
            # If the client hides a login, a retry with another credential cannot be probed before it is sent.
            if not self._may_spend_token(parts):
                self._plain.add((target, parts))
            return
        if verdict is Verdict.REFUSED and is_sent:
            guard = await self._guard_at(session, target, parts)
        if guard:
            selectors = await self._selectors(session, target, parts, verdict)

        if guard and selectors:
            service.probes_left += 1
            route = self._names.route_of(self._job, parts, selectors)
            flags = Part(SELECTS, ""), Part(GUARD, guard).digested(self._job)
            self._selecting[_origin(target), parts] = route.with_withheld(*flags)
        else:
            service.probes_left = 0

    async def _selectors(self, session: Session, target: str, parts: Parts, whole: Verdict) -> Parts:
        """Leave out one part after another. `whole` is the verdict for leaving out all of them."""
        named, kept, selectors = self._named(parts), parts, []
        for part in [each for each in parts if each not in named]:
            fewer = tuple(each for each in kept if each != part)
            verdict = whole if fewer == named else (await self.compare(session, target, fewer, kept)).verdict
            if verdict is Verdict.SAME:
                kept = fewer
            # A router that needs a short value rejects a request without it, as a login does for a token.
            elif Verdict.APART in (verdict, whole) or (verdict is Verdict.REFUSED and part.is_short):
                selectors.append(part)
        return tuple(selectors)

    async def _route_with_database(self, session: Session, target: str, parts: Parts) -> Route | None:
        """Name the write's database, if the service accepts a credential twice and so can check a retry's."""
        secrets = tuple(part for part in parts if not (part.may_be_stored or self._names.counts(part)))
        database = secrets and database_of(await self._guard_at(session, target, parts))
        if not (database and database == database_of(await self._guard_at(session, target, parts))):
            return None
        route = self._names.route_of(self._job, parts, secrets)
        return route.with_withheld(Part(DATABASE, database).digested(self._job))

    async def _guard_at(
        self, session: Session, target: str, parts: Parts, is_patient: bool = False
    ) -> str | None:
        result = await self._lookups.send(session, target, parts, [], is_patient=is_patient)
        # The caller's client can replace a part, and then answers for another route.
        return result.guard if result and set(parts) <= set(result.parts) else None

    def _may_spend_token(self, parts: Parts) -> bool:
        """The caller's client may pass a login by itself, so its answer does not show that there is none."""
        return self._lookups.http is not None and not all(part.may_be_stored for part in parts)

    def _is_known(self, target: str, parts: Parts) -> bool:
        is_plain = parts == self._named(parts) or (target, parts) in self._plain
        return is_plain or (_origin(target), parts) in self._selecting

    def _service(self, target: str, parts: Parts) -> _Service:
        return self._services[_origin(target), self._named(parts)]

    def _named(self, parts: Parts) -> Parts:
        return tuple(filter(self._names.counts, parts))


def _origin(target: str) -> str:
    return origin_of(url_of(target))
