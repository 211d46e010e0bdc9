"""Fault injection and waits."""

from collections.abc import Callable

import pytest
import ringfence

from harness import Process, wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream, Received, Reply

SCOPE = "group/on-call"
three_nodes = pytest.mark.parametrize("cluster", [3], indirect=True, ids=["three-nodes"])
GATED = {"scope": "group/**", "approval": "per_operation", "statement": "at_start"}
# For a script that waits for a signal. If one arrives just before a call blocks, Python runs its handler only
# after that call, so a single long sleep can miss it.
IDLE = """
import time
def idle():
    while True:
        time.sleep(0.05)
"""


class Relay(MockUpstream):
    """An HTTP proxy without streams. `before` can replace a request's handling, and `after` its response."""

    def __init__(self, node_url: str) -> None:
        super().__init__()
        self.before: Callable[[Received], Reply | None] = lambda request: None
        self.after: Callable[[Received], Reply | None] = lambda request: None
        self._node_url = node_url
        self.default = lambda request: self.before(request) or self._forward(request)

    def to(self, path: str) -> list[Received]:
        return [request for request in self.requests if request.path == path]

    def _forward(self, request: Received) -> Reply:
        if request.path == "/v1/revocations":
            return Reply(404)
        url = self._node_url + request.path
        response = HTTP.request(request.method, url, headers=request.headers, content=request.body)
        return self.after(request) or Reply(response.status_code, response.content)


def rejection(status: int, code: str, category: str, field: str | None = None) -> Reply:
    return Reply(status, {"status": status, "error": code, "category": category, "field": field})


def printed(process: Process, text: str) -> None:
    wait_until(f"the process prints {text!r}", lambda: text in process.stdout or not process.running)
    assert text in process.stdout, process.stderr


def waiter(client: ringfence.Client) -> str:
    return str(wait_until("a request is queued", lambda: client.get_resource(SCOPE)["waiting"])[0]["lease"])


def pending(approver: ringfence.Client) -> ringfence.Approval:
    return wait_until("an approval is pending", lambda: list(approver.approvals(state="pending")))[0]


def approve(approver: ringfence.Client) -> None:
    approval = pending(approver)
    approver.approve(approval["id"], approval["fingerprint"])
