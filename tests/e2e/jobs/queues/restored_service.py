"""A mock of a guarded service that accepts each write, and has lost it by the next lookup."""

import httpx
import ringfence


def _respond(request: httpx.Request) -> httpx.Response:
    outcome = "lookup" if request.method == "GET" else "applied"
    headers = {"Ringfence-Outcome": outcome, "Ringfence-Guard": "mock"}
    return httpx.Response(200, headers=headers, json={"fenced": True, "records": {}})


HTTP = httpx.Client(transport=httpx.MockTransport(_respond), trust_env=False)


def write(lease: ringfence.TakenLease) -> None:
    lease.step("write", lambda: HTTP.post("http://service.test/rows", auth=ringfence.GuardAuth()).status_code)
