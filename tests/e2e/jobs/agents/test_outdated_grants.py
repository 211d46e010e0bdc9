"""A policy changes while a lease is held whose next renewal is far away."""

import asyncio
from uuid import uuid4

import httpx
import pytest
import requests
import ringfence

from harness import wait_until
from harness.api import HTTP

from .catalog import RULES, Product
from .drivers import POSITION
from .shop import Order
from .test_rust_reads import SAVED, rust


@pytest.fixture
def row(stock, shop):
    return Product(stock, Order(shop), "guard")


@pytest.fixture
def change_policy(shop, stock, row):
    """Return a function that puts further rules, and waits until the guard rejects older grants."""
    url, headers = f"{shop.cluster.urls[0]}/v1/policies", shop.cluster.role("admin").headers
    other = f"{row.id}-probe"

    def put(*rules):
        current = {"If-Match": HTTP.get(url, headers=headers).headers["ETag"]}
        response = HTTP.put(url, headers=headers | current, json={"rules": [*RULES, *rules]})
        assert response.is_success, response.text

    def change(*rules):
        with shop.client.run("probe") as run, run.lease(f"product/{other}", ttl=600) as lease:
            auth, probe = ringfence.GuardAuth(lease), row.post(1)["url"].replace(row.id, other)
            grant = {"Ringfence-Grant": lease.headers()["Ringfence-Grant"]}
            put({"scope": f"product/{other}", "actions": ["purge"], "deny": True}, *rules)

            def is_outdated():
                position = HTTP.get(row.get("")["url"], auth=auth).headers[POSITION]
                own = grant | {POSITION: position, "Idempotency-Key": uuid4().hex}
                response = HTTP.post(probe, json={"value": 1}, headers=own)
                assert not response.json().get("retry_after_ms"), "a renewal helps at once"
                return response.status_code == 503

            wait_until("the guard knows the policy", is_outdated)

    stock.db.execute("INSERT INTO products VALUES (%s, 1, 1)", [other])
    yield change
    put()


def through_httpx(auth, op):
    return HTTP.post(op["url"], json=op["json"], auth=auth)


def through_async_httpx(auth, op):
    async def post():
        async with httpx.AsyncClient(auth=auth, verify=False, trust_env=False, timeout=60) as client:
            return await client.post(op["url"], json=op["json"])

    return asyncio.run(post())


def through_requests(auth, op):
    with requests.Session() as session:
        session.trust_env = False
        return session.post(op["url"], json=op["json"], auth=auth)


@pytest.mark.matrix_except("through_httpx")
@pytest.mark.parametrize("post", [through_httpx, through_async_httpx, through_requests])
def test_the_next_write_passes_unless_the_new_rule_holds_it(shop, row, change_policy, post):
    with shop.client.run("edit") as run, run.lease(f"product/{row.id}", ttl=600) as lease:
        auth = ringfence.GuardAuth(lease, rereads=[])
        HTTP.get(row.get()["url"], auth=auth)
        change_policy()
        assert post(auth, row.post(90)).status_code == 200

        change_policy({"scope": f"product/{row.id}", "actions": ["edit"], "approval": "per_operation"})
        assert post(auth, row.post(80)).json()["error"] == "approval_required" and row.price == 90


@pytest.mark.matrix_except("typescript")
def test_a_step_does_not_notice(take, shop, row, change_policy):
    worker = take(Order(shop, f"product/{row.id}"))
    change_policy()
    body = {"step": "save", "effect": {"runs": [[row.get(), row.post(90)]]}, "options": {}}
    assert not worker.send("unwrapped", body=body).text and row.price == 90


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("is_job", [False, True])
def test_a_rust_client_does_not_notice(shop, row, change_policy, is_job):
    scope = f"product/{row.id}"
    holding = ("job", shop.client.assign_job(f"rust-{row.id}", scope)) if is_job else ("lease", scope)
    with rust(shop, *holding) as send:
        send({"step": "read", "requests": [row.get()]} if is_job else row.get())
        change_policy()
        reply = send({"step": "save", "requests": [row.post(90)]} if is_job else row.post(90))
        assert (reply, row.price) == ("done" if is_job else SAVED, 90)
