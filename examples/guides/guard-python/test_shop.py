"""Tests the guide's `shop_app.py` without a cluster."""

import uuid

from fastapi.testclient import TestClient
from ringfence.testing import local_grants
from shop_app import app, guard


def test_an_agent_does_not_overwrite_a_persons_edit() -> None:
    with local_grants(guard) as grants, TestClient(app) as http:
        ann = {"Authorization": "Bearer ann-token"}
        id = http.post("/products", json={"cents": 100}, headers=ann).json()
        bot = {"Authorization": "Bearer bot-token", "Ringfence-Read": "true"}
        read = http.get(f"/products/{id}", headers=bot)
        write = bot | {
            "Ringfence-Grant": grants.issue("shop/**"),
            "Idempotency-Key": str(uuid.uuid4()),
            "Ringfence-Read-Position": read.headers["Ringfence-Read-Position"],
        }
        assert http.put(f"/products/{id}", json={"cents": 120}, headers=ann).status_code == 200
        assert http.put(f"/products/{id}", json={"cents": 90}, headers=write).status_code == 412
