"""Finds out whether the write of a tool is done although its response was lost.

Neither httpx nor requests tells an `auth=` of a lost response, so this happens after the tool has ended.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..._adapters import GuardAuth
from ..._job.exchanges import MAX_RESENDS
from ..._job.observer import OBSERVER, Observer, Resend, setting
from ..._job.step import Step
from ..._lease.lease import RETRY_S
from ..._request.bodies import body_digest
from ..._request.exchange import KEY
from ..._request.responses import is_http_error, is_success
from ..._transport.session import Session
from ...errors import Error, StepError
from .._common.calls import causes
from .._common.stored import MISSING
from .requests import Writing, is_replay

_SET_AGAIN = (KEY.lower(), "content-length", "transfer-encoding")


class ToolRun:
    """Runs the function of a tool, or of a step that it has named."""

    def __init__(self, session: Session, writing: Writing, function: Callable[[], Any]) -> None:
        self._session, self._writing, self._function = session, writing, function
        self.value: Any = MISSING
        self.is_lost = False
        """Whether the function has not seen its write succeed, so that `value` may report a failure."""

    async def run(self, step: Step, is_named: bool = False) -> None:
        """Only a named step runs again for its result, because a whole tool can also send a mail."""
        try:
            self.value = await self._session.io.call(self._function)
        except Exception as error:
            if not (any(map(is_http_error, causes(error))) and await self._confirm(step)):
                raise
            await self._recover(step, is_named)
            if self.is_lost and is_named:
                raise
            return

        if await self._confirm(step):
            await self._recover(step, is_named)
        self.is_lost |= step.is_unconfirmed

    async def _confirm(self, step: Step) -> bool:
        """Return whether the step's write is done, although the function has got no confirmation."""
        write, send = self._writing.latest, step.latest
        if not (self._writing.is_guarded and write and send and send.may_take_effect) or step.has_written:
            return False

        if not write.is_gateway and await self._resend(step, write.request):
            return True
        await step.note_failure(self._session)
        # A failed lookup must not replace the tool's own exception.
        is_done = False
        with suppress(Error):
            entry = await step.settle(self._session)
            is_done = entry.outcome == "done"
            if is_done and (stored := (await step.job.responses(self._session, [entry])).get(entry.number)):
                write.note_changes(stored)
        return is_done

    async def _resend(self, step: Step, request: Any) -> bool:
        """Return whether another send of an unanswered write has succeeded."""
        if (body := _body_of(request)) is None:
            return False

        headers = {name: value for name, value in request.headers.items() if name.lower() not in _SET_AGAIN}
        url, auth = str(request.url), GuardAuth(request_approval=False)
        for _ in range(MAX_RESENDS):
            if not _is_unanswered(step):
                break
            step.job.debug("write %d has got no response, and is sent again", step.entry.number)
            await self._session.io.sleep(RETRY_S)
            try:
                await step.job.lookups.request(self._session, request.method, url, headers, body, auth)
            except Exception as error:
                if not is_http_error(error):
                    raise
        return step.has_written

    async def _recover(self, step: Step, is_named: bool) -> None:
        self.is_lost = True
        if is_named:
            await self._rerun(step)
        step.has_written = True

    async def _rerun(self, step: Step) -> None:
        """Run the function again, and take its result if the target has replayed the write."""
        # A route without a guard has no response to replay, and would execute the write again.
        if step.has_written and step.latest and "Ringfence-Outcome" not in step.latest.response.headers:
            return

        step.job.debug("write %d is done, so its function runs again for the result", step.entry.number)
        replay = _Replay(step, self._writing)
        try:
            with setting(OBSERVER, replay):
                value = await self._session.io.call(self._function)
            if replay.is_done:
                self.value, self.is_lost = value, False
        except Exception as error:
            # A second write is a mistake in the tool, which the lost response must not hide.
            if replay.is_done and any(isinstance(each, StepError) for each in causes(error)):
                raise


class _Replay(Observer):
    """Lets only a resend of the last write through. A step refuses any write while `has_written` is set."""

    is_guarded = True

    def __init__(self, step: Step, writing: Writing) -> None:
        self._step, self._writing = step, writing
        self._content = writing.latest and _content_of(writing.latest.request)
        self.is_done = False
        step.has_written = True

    def on_read(self, request: Any, response: Any, is_gateway: bool) -> None:
        self._writing.on_read(request, response, is_gateway)

    def on_write(self, request: Any, is_gateway: bool) -> Resend | None:
        is_resend = self._content and self._content == _content_of(request)
        self._step.has_written = self.is_done or not is_resend
        if self._step.has_written:
            return None
        resend = self._writing.on_write(request, is_gateway)

        def receive(request: Any, response: Any) -> bool:
            self.is_done = is_success(response) and is_replay(response)
            return resend(request, response)

        return receive


def _is_unanswered(step: Step) -> bool:
    send = step.latest
    if not send or step.has_written or send.is_in_flight():
        return False
    return send.response is None and send.may_take_effect


def _content_of(request: Any) -> tuple[str, str, str] | None:
    return None if _body_of(request) is None else (request.method, str(request.url), body_digest(request))


def _body_of(request: Any) -> bytes | None:
    """Return `None` for a body that is not in memory."""
    with suppress(RuntimeError):
        body = request.content if hasattr(request, "stream") else request.body or b""
        if isinstance(body, bytes | str):
            return body.encode() if isinstance(body, str) else body
    return None
