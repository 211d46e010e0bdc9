"""Tests the FastAPI service. Run it with `pytest` against an empty database."""

import ringfence
from fastapi.testclient import TestClient

from fastapi_app import app


def test_previous_holder_is_rejected(ringfence_client: ringfence.Client) -> None:
    with TestClient(app) as http, ringfence_client.run() as run:
        with run.lease("note/a") as lease:
            stale = lease.headers("late") | {"If-Match": '"1"'}
        with run.lease("note/a") as lease:
            headers = lease.headers("create") | {"If-None-Match": "*"}
            assert http.put("/v1/notes/a", json={"text": "tea"}, headers=headers).status_code == 200
        assert http.put("/v1/notes/a", json={"text": "milk"}, headers=stale).json()["error"] == "stale_fence"
