"""The client and `GatewayAuth` with an upstream in transparent mode."""

import re
from contextlib import closing

import httpx
import pytest
import requests
import ringfence

from harness import wait_until
from harness.gateway import DROP, Gateway, MockUpstream

from .support import SCOPE


@pytest.fixture
def upstream():
    with closing(MockUpstream()) as upstream:
        yield upstream


@pytest.fixture
def url(cluster, tenant, upstream, cleanup, tmp_path):
    """Start a gateway, and return the URL of the members at the upstream's own listener."""
    config = f"""
        listen = "127.0.0.1:0"
        limits.wait_ms = 100
        [upstreams.api]
        mode = "transparent"
        url = "{upstream.url}"
        listen = "127.0.0.1:0"
        settle_ms = 1000
        routes = [
            {{ method = "GET", path = "/members", resource = "{SCOPE}" }},
            {{ method = "PUT", path = "/members", resource = "{SCOPE}", action = "replace" }},
            {{ method = "POST", path = "/members", resource = "{SCOPE}", action = "add", creates = true }},
        ]
    """
    gateway = Gateway(tmp_path, cluster, config, tenant=tenant.name)
    cleanup.callback(gateway.kill)
    process = gateway.start().process
    announcement = wait_until(
        "the upstream listens", lambda: re.search(r"upstream api (\S+)\n", process.stdout)
    )
    return announcement[1] + "/members"


def rejected_writes(run):
    return [write for write in run.get_resource(SCOPE).get("writes", []) if write["role"] == "rejected"]


@pytest.mark.matrix_except("httpx")
@pytest.mark.parametrize("library", [httpx, requests])
def test_a_stale_write_is_reported_with_its_cause(client, run, url, upstream, library):
    auth = ringfence.GatewayAuth(run, url=url, add_key=False)
    assert library.get(url, auth=auth).status_code == 200
    with client.run() as other:
        assert library.put(url, json=["ann"], auth=ringfence.GatewayAuth(other, url=url)).status_code == 200
    assert library.put(url, json=["bob"], auth=auth).status_code == 412
    [write] = rejected_writes(run)
    assert (write["request"], other.id in write["detail"]) == ("PUT /api/members", True)
    assert run.get_operation(write["operation"])["cancel_reason"] == "stale_read"
    assert len(upstream.writes) == 1


@pytest.mark.matrix_except("group/on-call")
@pytest.mark.parametrize("resource", [SCOPE, "other/resource"])
def test_a_run_once_function_is_told_if_it_blocks_its_write(client, run, url, caplog, resource):
    @client.once(resource, "wrap", slot="a")
    def write() -> int:
        return httpx.put(url, json=[], auth=ringfence.GatewayAuth(run, url=url, wait=3600)).status_code

    expected = (503, True) if resource == SCOPE else (200, False)
    assert (write(), "blocks its own gateway write" in caplog.text) == expected


def test_wait_outlasts_the_lease_of_another_run(client, run, url, upstream, pool):
    with client.run() as holder, holder.lease(SCOPE):
        response = pool.submit(
            httpx.put, url, json=["ann"], auth=ringfence.GatewayAuth(run, url=url, wait=60)
        )
        wait_until("the write is rejected", lambda: rejected_writes(run))
    assert response.result(30).status_code == 200
    assert len(upstream.writes) == 1


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("add_key", [False, True])
def test_a_retry_is_recognized(run, url, upstream, add_key):
    upstream.script(DROP)
    for _ in range(2):
        httpx.post(url, json="ann", auth=ringfence.GatewayAuth(run, url=url, add_key=add_key))
    assert len(upstream.writes) == 1


def test_a_settled_write_stays_unknown_and_lets_the_next_holder_work(client, run, url, upstream):
    upstream.script(DROP)
    lost = httpx.put(url, json=["ann"], auth=ringfence.GatewayAuth(run, url=url, wait=60)).json()
    assert lost["error"] == "outcome_unknown"

    @client.once(SCOPE, "replace", slot="next", wait=30)
    def replace():
        return client.get_operation(lost["operation"])

    operation = replace()
    assert (operation["state"], operation["is_settled"], "settles_at" in operation) == ("unknown", True, True)
    assert len(upstream.writes) == 1
