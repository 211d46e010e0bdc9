"""Leases and jobs that need one or some of several scopes."""

import pytest
import ringfence

from harness import wait_until

STAGING = ringfence.OneOf("staging/a", "staging/b")


def test_waiter_gets_the_member_that_becomes_free(client, connect, run, pool):
    first, second = (run.lease(STAGING).acquire() for _ in range(2))
    assert (first.chosen, second.chosen) == ("staging/a", "staging/b")
    with client.run() as other:
        acquired = pool.submit(other.lease("repo/api", STAGING, wait=60).acquire)
        wait_until("it waits", lambda: list(client.leases(state="waiting")))
        second.release()
        lease = acquired.result()
        assert lease.chosen == "staging/b"
        for resource in ("repo/api", "staging/b"):
            connect("target").verify(lease.grant, resource, "deploy")
        assert other.lease("item/1").acquire().chosen is None


def test_worker_gets_the_same_member_again_and_writes_under_it(client, run):
    with run.lease("staging/a"):
        job_id = client.assign_job("deploy", STAGING)
    with client.take(job_id) as job:
        assert job.chosen == "staging/b"
        deploy = client.once("staging/b", "deploy", slot="1")(lambda: ringfence.current_attempt().lease.id)
        assert job.step("deploy", deploy) == job.id
        job.pause()

    with pytest.raises(ringfence.InvalidRequest, match="pool"):
        client.assign_job("deploy", ringfence.OneOf("staging/a", "staging/c"))
    with client.take(client.continue_job(job_id)) as job:
        assert job.chosen == "staging/b"


def test_lease_and_job_get_several_members_together(client, run):
    gpus = [f"gpu/{number}" for number in range(5)]
    assert run.lease(ringfence.SomeOf(1, gpus)).acquire().members == gpus[:1]
    assert run.lease(ringfence.SomeOf(2, gpus)).acquire().members == gpus[1:3]
    with pytest.raises(ringfence.Conflict):
        client.assign_job("train", ringfence.SomeOf(3, gpus))
    with client.take(client.assign_job("train", ringfence.SomeOf(2, gpus))) as job:
        assert job.members == gpus[3:]


def test_member_that_is_also_a_fixed_scope_is_skipped(run):
    assert run.lease("staging/a", STAGING).acquire().chosen == "staging/b"


def test_misused_pool_is_rejected(client, run):
    for misuse, advice in [
        (ringfence.OneOf, "at least one scope"),
        (lambda: ringfence.OneOf("a/1", STAGING), "name one member"),
        (lambda: run.lease(STAGING, ringfence.OneOf("a/1")), "2 pools"),
        (lambda: client.plan({"deploy": ["repo/api", STAGING]}), "name one member"),
    ]:
        with pytest.raises(ringfence.InvalidRequest, match=advice):
            misuse()
