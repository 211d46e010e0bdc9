"""The lifecycle of a run."""

import base64
import json
import os
from dataclasses import replace

from ._exit import handle_sigterm
from ._keeper import Keeper
from ._session import Call, Session, new_key
from ._types import Json
from .errors import InvalidRequest


def run_of(token: str | None) -> str | None:
    """Return the run ID of a run credential, the only kind of token that is a JWT."""
    try:
        _, payload, _ = (token or "").split(".")
        return str(json.loads(base64.urlsafe_b64decode(payload + "=="))["sub"])
    except (ValueError, KeyError, TypeError):
        return None


class RunState:
    keeper: Keeper

    def __init__(self, creator: Session, request: Json) -> None:
        self.creator = creator
        self.id = ""
        self.gateway: str | None = None
        """The origin that was recognized as this run's gateway."""
        self._request = request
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
            self.id = joined
        else:
            run = await session.post("/v1/runs", self._request, self._key)
            self.id, self._owner_pid, session = run["id"], os.getpid(), replace(session, token=run["token"])
        self.keeper, self._session = Keeper(session), session

    async def end(self, reason: str = "finished") -> None:
        if self._session:
            self.keeper.end_all("run_ended")
        if self._owner_pid == os.getpid():
            self._owner_pid = None
            await self.creator.clean_up(
                Call("POST", f"/v1/runs/{self.id}/end", {"reason": reason}, new_key())
            )
