"""A run's leases, as its client's renewer and revocation stream see them."""

import math
from dataclasses import replace

from .._transport.session import Session
from ..errors import Error, Unauthorized
from .hold import Hold
from .renewer import renewer_of
from .revocations import shared_by


class Keeper:
    def __init__(self, session: Session, client: Session, *, is_creators: bool = False) -> None:
        self.session = replace(session, blocking=True)
        self.creator = client if is_creators else None
        """If set, its token can renew these leases in one request with those of its other runs."""
        self.alone_until = -math.inf
        """Until then, the run renews with its own credential, because the creator's was rejected."""
        self.holds: dict[str, Hold] = {}
        self.revocations = shared_by(client)
        self._renewer = renewer_of(session.nodes)

    def add(self, hold: Hold) -> None:
        self._renewer.add(hold, self)
        self.revocations.watch(hold, self)

    def remove(self, hold: Hold) -> None:
        self.holds.pop(hold.id, None)
        self.revocations.unwatch(hold)

    def end_all(self, reason: str) -> None:
        for hold in self.holds.copy().values():
            hold.end(reason)

    def on_gap(self) -> None:
        self._renewer.request_check(self)

    def on_rejection(self, error: Error) -> None:
        # Other errors say nothing about the leases.
        if isinstance(error, Unauthorized) or error.code == "run_ended":
            self.end_all(error.code)

    async def check_run(self) -> None:
        """End the leases if the run has ended, which any read with its credential then shows."""
        if not (hold := next((hold for hold in self.holds.copy().values() if not hold.reason), None)):
            return
        try:
            await self.session.get(f"/v1/leases/{hold.id}")
        except Error as error:
            self.on_rejection(error)
