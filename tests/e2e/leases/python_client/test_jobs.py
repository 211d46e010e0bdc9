"""Parallel jobs under leases."""

import threading

import pytest
import ringfence
from ringfence import Job, Scope


def fence(lease):
    return lease.fence


def test_independent_jobs_overlap_and_conflicting_jobs_keep_their_order(client):
    barrier, read = threading.Barrier(2, timeout=60), Scope("secret/a", "shared")

    def meet(lease):
        barrier.wait()
        return lease.fence

    jobs = [
        Job("rotate", "secret/a", fence),
        Job("eu", ["config/eu", read], meet),
        Job("us", ["config/us", read], meet),
        Job("check", "config/eu/**", fence),
    ]
    fences = client.run_jobs(jobs, wait=0)
    assert fences["rotate"] < fences["eu"] < fences["check"] and fences["rotate"] < fences["us"]
    assert list(client.runs(state="active")) == []


def test_max_parallel(client):
    jobs = [Job(name, f"item/{name}", lambda _: len(list(client.leases(state="held")))) for name in "abc"]
    assert client.run_jobs(jobs, max_parallel=1) == {"a": 1, "b": 1, "c": 1}


def test_jobs_without_grants(client):
    jobs = [Job("fence", "item/a", fence), Job("headers", "item/b", lambda lease: lease.headers())]
    with pytest.raises(ringfence.JobsFailed, match="grant=False") as raised:
        client.run_jobs(jobs, grant=False)
    assert list(raised.value.results) == ["fence"]


def test_failures_are_collected(client, run):
    async def never_awaited(lease):
        pass

    jobs = [
        Job("raises", "item/a", lambda _: 1 / 0),
        Job("revoked", "item/a", lambda lease: client.revoke_lease(lease.id, lease.fence, "test")),
        Job("works", "item/a", lambda _: "done"),
        Job("blocked", "item/b", fence),
        Job("async", "item/c", never_awaited),
    ]
    with run.lease("item/b"), pytest.raises(ringfence.JobsFailed) as raised:
        client.run_jobs(jobs, wait=0)
    assert raised.value.results == {"works": "done"}
    assert {name: type(error) for name, error in raised.value.errors.items()} == {
        "raises": ZeroDivisionError,
        "revoked": ringfence.LeaseLost,
        "blocked": ringfence.Conflict,
        "async": ringfence.InvalidRequest,
    }


def test_invalid_job_starts_nothing(client):
    assert client.run_jobs([]) == {}
    for name, write_set in [("a", "item/b"), ("b", []), ("b", "item/not valid")]:
        with pytest.raises(ringfence.InvalidRequest):
            client.run_jobs([Job("a", "item/a", fence), Job(name, write_set, fence)])
    assert list(client.runs()) == []


def test_order_holds_with_more_conflicts_than_a_plan_lists(client):
    names = [f"j{n}" for n in range(160)]
    assert client.plan(dict.fromkeys(names, "item/a"))["conflicts_truncated"]
    fences = list(client.run_jobs([Job(name, "item/a", fence) for name in names], wait=0).values())
    assert len(fences) == 160 and fences == sorted(fences)
