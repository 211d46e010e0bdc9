"""Sessions, waiters and operations for the tests of this package."""

import http.client
import json
import time
from contextlib import ExitStack, closing
from datetime import datetime
from typing import Any

from approvals.rules.tenant import Run, Tenant
from harness import Api, wait_until

CURRENT = "/v1/sessions/current"


def open_session(credential: Api, **body: Any) -> Api:
    response = credential.send("POST", "/v1/sessions", body)
    assert response.status_code == 201, response.text
    return Api(credential.urls, response.json()["secret"])


def statuses(session: Api) -> set[int]:
    """Return the statuses of a linearizable read on all nodes."""
    return {session.at(url).send("GET", "/v1/runs").status_code for url in session.urls}


def seconds_left(session: Any) -> float:
    return datetime.fromisoformat(session["expires_at"]).timestamp() - time.time()


def revoke_token(tenant: Tenant, principal: str) -> None:
    [token] = (token for token in tenant.admin.items("/v1/tokens") if token["principal"] == principal)
    tenant.admin.call("DELETE", f"/v1/tokens/{token['id']}")


def enqueue(cleanup: ExitStack, tenant: Tenant, scope: str, mode: str = "exclusive") -> Any:
    """Make a new run wait for a scope until the test ends, and return the waiting lease."""
    run = Run(tenant)
    body = {"write_set": [{"scope": scope, "mode": mode}], "wait_ms": 300_000}
    connection = http.client.HTTPConnection(run.api.urls[0].removeprefix("http://"))
    cleanup.enter_context(closing(connection))
    headers = run.api.headers | {"Content-Type": "application/json"}
    connection.request("POST", "/v1/leases", json.dumps(body), headers)
    [lease] = wait_until("the run waits", lambda: run.api.items("/v1/leases", state="waiting", run=run.id))
    return lease
