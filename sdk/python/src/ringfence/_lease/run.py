"""The lifecycle of a run."""

import base64
import json
import os
from typing import TYPE_CHECKING

from .._common.types import Json, present
from .._keys.write_keys import WriteKeys
from .._transport.runs import extend_run
from .._transport.session import Call, Session, new_key
from ..errors import Gone, InvalidRequest
from .evidence import Writes
from .keeper import Keeper
from .lifetime import Lifetime
from .process_exit import handle_sigterm

if TYPE_CHECKING:
    from .._job.job import HeldJob


def run_of(token: str | None) -> str | None:
    """Return the run ID of a run credential, the only kind of token that is a JWT."""
    try:
        _, payload, _ = (token or "").split(".")
        return str(json.loads(base64.urlsafe_b64decode(payload + "=="))["sub"])
    except (ValueError, KeyError, TypeError):
        return None


class RunState:
    keeper: Keeper

    def __init__(self, creator: Session, request: Json, *, default_lifetime_ms: int | None = None) -> None:
        self.creator = creator
        self.id = ""
        self.keys = WriteKeys()
        self.job: HeldJob | None = None
        """Set if the run is an attempt at a job."""
        self.latest_lease = ""
        self.writes = Writes()
        """The writes that were made outside the context of any run-once function."""
        self.is_creators = False
        """Whether `creator` created the run, and so can end it and revoke its leases."""
        self.lifetime = Lifetime(creator)
        self._has_default_lifetime = "lifetime_ms" not in request
        self._request = present(lifetime_ms=default_lifetime_ms) | request
        self._key = new_key()
        self._session: Session | None = None
        self._owner_pid: int | None = None

    @property
    def session(self) -> Session:
        if not self._session:
            raise InvalidRequest("the run has not started; use `with client.run(...)` or call start()")
        return self._session

    async def start(self) -> None:
        if self._session:
            raise InvalidRequest(f"{self.id} has already started; call client.run() for another run")
        handle_sigterm()
        session = self.creator
        if joined := run_of(session.token):
            if self._request.keys() & {"allow", "authority"}:
                raise InvalidRequest("a run credential cannot restrict its run; use an orchestrator token")
            self.id, session = joined, session.with_token(session.token)
        else:
            created = await session.send(Call("POST", "/v1/runs", self._request, self._key))
            run = created.body
            # The response to a resend has no credential if the run has ended since the first request.
            if not run["token"]:
                message = f"{run['id']} has ended before its start was confirmed; start another run"
                raise Gone(message, code="run_ended", problem={"run": run["id"]})
            self.id, self._owner_pid, session = run["id"], os.getpid(), session.with_token(run["token"])
            self.is_creators = True
            if self._has_default_lifetime:
                self.lifetime.follow(created)
        self.keeper, self._session = Keeper(session, self.creator, is_creators=self.is_creators), session

    def adopt(self, run: Json) -> None:
        """Become the run that the cluster created for the takeover of a job."""
        self.id, self._owner_pid = run["id"], os.getpid()
        self._session = self.creator.with_token(run["token"])
        self.keeper = Keeper(self._session, self.creator)

    async def extend(self, by_s: float) -> None:
        # The run's own credential is refused by the cluster, with the remedy.
        await extend_run(self.creator if self.is_creators else self.session, self.id, by_s)
        self.lifetime.note_extension(by_s)

    def ending(self, reason: str) -> Call:
        return Call("POST", f"/v1/runs/{self.id}/end", {"reason": reason}, new_key())

    def note_ended(self) -> None:
        """Note that the cluster has ended the run, so that `end` sends no request."""
        self._owner_pid = None

    async def end(self, reason: str = "finished") -> None:
        if self._session:
            self.keeper.end_all("run_ended")
        if self._owner_pid == os.getpid():
            self._owner_pid = None
            await (self.creator if self.is_creators else self.session).clean_up(self.ending(reason))
