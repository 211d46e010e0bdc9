"""Many writes, runs, objects and reads."""

import threading

import httpx
import pytest

from approvals.rules.tenant import Tenant
from harness.gateway import Reply

from ..http_support import result
from .support import STALE, key


def log_index(cluster):
    return int(cluster.operator.call("GET", "/v1/cluster")["revision"].rsplit("-", 1)[1])


@pytest.mark.matrix
@pytest.mark.parametrize("has_key", [False, True], ids=["keyless", "keyed"])
def test_a_write_to_a_free_resource_takes_two_log_entries(make_cluster, make_site, has_key):
    cluster, count = make_cluster(1), 30
    client = make_site(tenant=Tenant(cluster)).client()
    client.put("/files/first")
    before = log_index(cluster)
    for number in range(count):
        assert result(client.put(f"/files/{number}", headers=key(f"k{number}") if has_key else {})) == 200
    # Timers, and confirmations that no write follows within 100 ms, add a few entries.
    assert 2 * count <= log_index(cluster) - before < 2.5 * count


@pytest.mark.matrix
@pytest.mark.parametrize("runs", [5, pytest.param(20, marks=pytest.mark.long)])
def test_concurrent_runs_lose_no_increment_of_one_counter(site, background, runs):
    counter = [b"0"]
    have_read = threading.Barrier(runs, timeout=60)

    def serve(request):
        if request.method == "PUT":
            counter.append(request.body)
        return Reply(200, counter[-1])

    def increment(client):
        value, rejections = int(client.get("/files/counter").content), 0
        have_read.wait()
        while (status := result(client.put("/files/counter", b"%d" % (value + 1)))) != 200:
            assert status == STALE and rejections < 2 * runs
            value, rejections = int(client.get("/files/counter").content), rejections + 1
        return rejections

    site.upstream.default = serve
    rejections = list(background.map(increment, [site.client(number % 2) for number in range(runs)]))
    assert counter == [b"%d" % value for value in range(runs + 1)]
    assert rejections.count(0) == 1


def test_a_request_names_at_most_1000_objects(site, client):
    assert result(client.post("/batch", {"ids": list(range(1000))})) == (413, "body_too_large")
    assert site.upstream.requests == []
    assert result(client.post("/batch", {"ids": list(range(999))})) == 201


@pytest.mark.long
def test_a_stale_read_is_still_rejected_after_the_record_of_reads_overflows(site, client, other):
    assert result(client.get("/files/a")) == result(other.put("/files/a")) == 200
    url = client.gateway.url + client.path("/files/")
    with httpx.Client(base_url=url, headers=client.run.api.headers, trust_env=False) as session:
        for number in range(10_100):
            session.get(str(number)).raise_for_status()
    response = client.put("/files/a")
    assert result(response) == STALE and "may have changed" in response.text
    client.get("/files/a")
    assert result(client.put("/files/a")) == 200
