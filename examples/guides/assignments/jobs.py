"""A job that creates a group and is safe to repeat. It needs the `groups` example on port 8080."""

import httpx
import ringfence


def create_group(lease: ringfence.TakenLease, group: str, owner: str) -> str:
    response = httpx.put(
        f"http://127.0.0.1:8080/v1/groups/{group}/members",
        json={"members": [owner]},
        headers={"If-None-Match": "*"},
        auth=ringfence.GuardAuth(lease),
    )
    if response.status_code == 422 and response.json().get("state") == "succeeded":
        return "done by an earlier attempt"
    response.raise_for_status()
    return "replayed" if response.headers.get("Idempotency-Replayed") == "true" else "created"
