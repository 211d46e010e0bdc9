"""httpx and requests against a real guarded service and a real gateway."""

import asyncio
from contextlib import closing

import httpx
import pytest
import requests
import ringfence

from harness.gateway import Gateway, MockUpstream, Reply

from .support import GATED, SCOPE, approve


def async_request(*args, **options):
    async def send():
        async with httpx.AsyncClient() as http:
            return await http.request(*args, **options)

    return asyncio.run(send())


@pytest.fixture(params=[httpx.request, async_request, requests.request], ids=["httpx", "async", "requests"])
def send(request):
    return lambda *args, **options: request.param(*args, timeout=60, **options)


@pytest.fixture
def upstream():
    with closing(MockUpstream()) as upstream:
        yield upstream


def test_guarded_writes(cluster, tenant, client, connect, run, make_service, send, tmp_path):
    url = make_service("groups", cluster, "--tenant", tenant.name).url + "/v1/groups/on-call/members"
    with run.lease(SCOPE) as lease:
        auth = ringfence.GuardAuth(lease)
        created = send("PUT", url, json={"members": ["ann"]}, headers={"If-None-Match": "*"}, auth=auth)
        assert created.status_code == 200
    with pytest.raises(ringfence.LeaseLost):
        send("POST", url, json={"member": "eve"}, auth=auth)

    tenant.set_rules(GATED)
    with run.lease(SCOPE) as lease:
        unapproved = send("POST", url, json={"member": "eve"}, auth=ringfence.GuardAuth(lease))
        assert unapproved.json()["error"] == "approval_required"
    responses = []

    @client.once(
        SCOPE,
        "replace",
        slot="handover",
        store=tmp_path,
        idempotent=True,
        expected_version=created.headers["ETag"],
        on_approval=lambda _: approve(connect("approver")),
    )
    def replace(members):
        responses.append(send("PUT", url, json={"members": members}, auth=ringfence.GuardAuth()))
        assert responses[-1].status_code == 200, responses[-1].text
        if len(responses) == 1:
            raise TimeoutError
        return responses[-1].json()

    with pytest.raises(TimeoutError):
        replace(["bob"])
    assert replace(["bob"]) == {"members": ["bob"]}
    assert send("GET", url, auth=auth).headers["ETag"] == '"2"'


def test_gateway_writes(cluster, tenant, connect, run, send, upstream, pool, cleanup, tmp_path):
    config = f"""
        [upstreams.api]
        url = "{upstream.url}"
        routes = [
            {{ method = "POST", path = "/members", resource = "{SCOPE}", action = "add" }},
            {{ method = "GET", path = "/members", resource = "{SCOPE}" }},
        ]
    """
    gateway = Gateway(tmp_path, cluster, config, tenant=tenant.name)
    cleanup.callback(gateway.kill)
    url, auth = gateway.start().url + "/api/members", ringfence.GatewayAuth(run)
    assert send("GET", url, auth=auth).status_code == 200
    assert send("POST", url, json={}, auth=auth).json()["error"] == "out_of_scope"
    with run.lease(SCOPE) as lease:
        for _ in range(2):
            headers = {"idempotency-key": ringfence.IntentStore(tmp_path).key("first")}
            assert send("POST", url, json={"n": 1}, headers=headers, auth=auth).status_code == 201
        tenant.set_rules(GATED)
        response = pool.submit(send, "POST", url, json={"n": 2}, auth=ringfence.GatewayAuth(lease, wait=60))
        approve(connect("approver"))
        assert response.result().status_code == 201
        assert send("POST", url, json={"n": 3}, auth=auth).json()["error"] == "approval_pending"
    assert [write.json()["n"] for write in upstream.writes] == [1, 2]


def test_requests_forwards_the_grant_only_within_its_origin(run, upstream):
    with closing(MockUpstream()) as other, run.lease(SCOPE) as lease:
        upstream.script(*(Reply(307, headers={"Location": to}) for to in ("/moved", other.url)))
        requests.post(upstream.url, json={}, auth=ringfence.GuardAuth(lease))
        assert "Ringfence-Grant" in upstream.requests[1].headers
        assert "Ringfence-Grant" not in other.requests[0].headers
