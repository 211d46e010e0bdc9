"""A run-once function of a job that returns although a guard has rejected its write.

The function may have overlooked the rejection, so the call fails, and the function can run again. But a
creation that has found its object would be rejected again, and would only repeat the function's other
effects. Its operation therefore fails with that status, and keeps the result for a call that accepts it.
"""

from typing import Any

import httpx

from .._common.types import Json
from .._request.changes import describe_changes
from .._request.responses import field_of
from ..errors import WriteRejected
from .intent import Intent

EXISTS = 412


def shows_existing_object(response: Any) -> bool:
    return bool(response.status_code == EXISTS and response.request.headers.get("If-None-Match") == "*")


def is_held(response: Any) -> bool:
    return field_of(response, "error") == "approval_required"


def held_error(intent: Intent, response: Any) -> WriteRejected:
    error = WriteRejected(
        f"the write of the run-once call {intent.name!r} had no effect, because its guard needs an approval "
        "that the call cannot request, such as for the rows that it changes; make that write in a job's step",
        problem={"status": response.status_code},
    )
    error.response = response
    return error


def has_found_existing_object(ending: Json) -> bool:
    return bool(ending["state"] == "failed" and (ending.get("result") or {}).get("status") == EXISTS)


def replayed_rejection() -> httpx.Response:
    # Without a request, `raise_for_status` would raise another error.
    return httpx.Response(EXISTS, request=httpx.Request("PUT", "", headers={"If-None-Match": "*"}))


def rejection_error(intent: Intent, response: Any, may_run_again: bool) -> WriteRejected:
    status = response.status_code
    retry = (
        "call it again" if may_run_again else "call it with other arguments, because it does not run again"
    )
    changes = describe_changes(response)
    error = WriteRejected(
        f"the write of the run-once call {intent.name!r} was rejected with the status {status}, but its "
        f"function returned; if the function accepts that status, pass `accept=[{status}]` to `once`. "
        f"Otherwise {retry}, or catch WriteRejected if the job can do without it{changes and '.'}{changes}",
        problem={"status": status},
    )
    error.response = response
    return error
