"""The errors that a new owner's first agent meets name their remedy."""

import re

import pytest
import ringfence


@pytest.fixture
def token(cluster):
    return cluster.role("orchestrator").token


@pytest.fixture
def client(cluster, token):
    with ringfence.Client(cluster.urls, token) as client:
        yield client


def test_the_scope_for_everything_names_a_prefix(client, name):
    with pytest.raises(ringfence.InvalidRequest, match=r"as in `shop/\*\*`"):
        client.assign_job(name, "**")


def test_a_failed_jobs_reservation_names_the_command_that_frees_it(cluster, token, client, name):
    job_id = client.assign_job(name, f"shop/{name}")
    with pytest.raises(ZeroDivisionError), client.take(job_id):
        raise ZeroDivisionError

    with pytest.raises(ringfence.Conflict) as raised:
        client.assign_job(f"{name}-again", f"shop/{name}")
    [command] = re.findall(r"`ringfence (job cancel \S+)`", str(raised.value))
    cluster.cli(*command.split(), token=token)
    assert client.assign_job(f"{name}-again", f"shop/{name}") != job_id


def test_a_conflict_with_a_lease_names_no_job(client, name):
    with client.run(name) as run, run.lease(f"shop/{name}"), pytest.raises(ringfence.Conflict) as raised:
        client.assign_job(name, f"shop/{name}")
    assert "job cancel" not in str(raised.value)
