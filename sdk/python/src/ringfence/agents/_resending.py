"""Sends a write to a guard again after its tool has got no response.

Neither httpx nor requests tells an `auth=` of such a failure, so this happens after the tool has ended.
"""

from contextlib import suppress
from typing import Any

from .._adapters import GuardAuth
from .._job.exchanges import MAX_RESENDS
from .._job.lookup import is_http_error
from .._job.step import Step
from .._lease.lease import RETRY_S
from .._request.exchange import KEY
from .._transport.session import Session
from ._requests import Writing

_SET_AGAIN = (KEY.lower(), "content-length", "transfer-encoding")


async def resend_lost_write(session: Session, step: Step, writing: Writing) -> bool:
    """Return whether a resend has confirmed the step's write."""
    write = writing.latest
    if not (write and writing.is_guarded) or write.is_gateway or (body := _body_of(write.request)) is None:
        return False

    request = write.request
    headers = {name: value for name, value in request.headers.items() if name.lower() not in _SET_AGAIN}
    auth = GuardAuth(request_approval=False)
    for _ in range(MAX_RESENDS):
        if not _is_unanswered(step):
            break
        step.job.debug("write %d has got no response, and is sent again", step.entry.number)
        await session.io.sleep(RETRY_S)
        try:
            await step.job.lookups.request(session, request.method, str(request.url), headers, body, auth)
        except Exception as error:
            if not is_http_error(error):
                raise
        if step.has_written:
            return True
    return False


def _is_unanswered(step: Step) -> bool:
    send = step.latest
    if not send or step.has_written or send.is_in_flight():
        return False
    return send.response is None and send.may_take_effect


def _body_of(request: Any) -> bytes | None:
    """Return `None` for a body that is not in memory."""
    with suppress(RuntimeError):
        body = request.content if hasattr(request, "stream") else request.body or b""
        if isinstance(body, bytes | str):
            return body.encode() if isinstance(body, str) else body
    return None
