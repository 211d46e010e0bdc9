"""Extending runs and jobs, and the leases that end with them."""

import pytest
import ringfence

from harness import holds_for

from .support import SCOPE, waiter


def left_s(client, run_id):
    return client.get_run(run_id)["expires_in_ms"] / 1000


def test_only_the_creator_extends_a_run(client, run):
    run.extend(3600)
    assert 3600 < left_s(client, run.id) <= 7200
    with pytest.raises(ringfence.InvalidRequest):
        run.extend(30 * 86_400)
    joined = ringfence.Client(client.urls, run.token).run().start()
    with pytest.raises(ringfence.Forbidden):
        joined.extend(60)


def test_job_is_extended_with_its_worker(client):
    job_id = client.assign_job("job", SCOPE, lifetime=600)
    with client.take(job_id) as job:
        client.extend_run(job_id, 3600)
        assert left_s(client, client.get_lease(job.id)["run"]) > 3600


@pytest.mark.parametrize("lifetime", [None, pytest.param(3600, marks=pytest.mark.matrix)])
def test_wait_extends_only_a_default_lifetime(client, connect, run, relay, pool, lifetime):
    with connect(url=relay.url).run(lifetime=lifetime) as other:
        with run.lease(SCOPE):
            acquired = pool.submit(other.lease(SCOPE, wait=60).acquire)
            waiter(client)
            holds_for("it waits", lambda: not acquired.done(), 2)
        acquired.result()
        credits = [request.json()["by_ms"] for request in relay.to(f"/v1/runs/{other.id}/extend")]
    assert len(credits) == (lifetime is None) and all(each >= 1000 for each in credits)


@pytest.mark.matrix
def test_lease_that_ends_with_its_run_names_the_remedy(client):
    with client.run(lifetime=5) as run, client.run() as other:
        lease, limited = run.lease(SCOPE, ttl=60).acquire(), other.lease("item/1", max_hold=4).acquire()
        for each, advice in [(lease, "lifetime has ended.*run.extend"), (limited, "acquire a new lease")]:
            assert each.lost.wait(60)
            with pytest.raises(ringfence.LeaseLost, match=advice) as raised:
                each.check()
            assert raised.value.reason == "expired"


@pytest.mark.matrix
def test_lease_goes_on_after_another_client_extends_its_run(client, connect):
    with client.run(lifetime=8) as run, run.lease(SCOPE, ttl=60) as lease:
        connect().extend_run(run.id, 600)
        holds_for("the lease is held", lambda: not lease.lost.is_set(), 10)


def test_unknown_run_cannot_be_extended(client):
    with pytest.raises(ringfence.NotFound):
        client.extend_run("run_" + "0" * 26, 60)
