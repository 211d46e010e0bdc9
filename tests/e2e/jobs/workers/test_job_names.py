"""The CLI shows a job's name beside the IDs of its runs, and accepts it in their place."""

import json
import re

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import wait_until

from .plain_worker import Worker, assign, read

NAME, SCOPE = "refund 7", "invoices/7"


@pytest.fixture
def team(cluster):
    """A tenant without the jobs of other tests."""
    return Tenant(cluster)


@pytest.fixture
def cli(team):
    def cli(*args, role="orchestrator", check=True):
        return team.cluster.cli(*args, token=getattr(team, role).token, check=check)

    return cli


def test_a_jobs_name_stands_for_all_its_attempts_and_is_shown_beside_them(team, cli):
    job = assign(team, NAME, SCOPE)
    first = Worker(team, job, worker_name="host-a:41")
    first.write("pay")
    first.fail()
    second = Worker(team, job)

    def runs(*args, **options):
        return {item["run"] for item in json.loads(cli(*args, "--output=json", **options).stdout)["items"]}

    every_run = {job, first.id, second.id}
    assert runs("lease", "list", "--run", NAME) == every_run
    wait_until(
        "the journal has all", lambda: runs("audit", "list", "--run", NAME, role="auditor") == every_run
    )
    assert runs("audit", "run", NAME) == every_run
    assert cli("lease", "list", "--run", NAME, "--limit=1", check=False).returncode == 2

    conflict = cli("lease", "acquire", "--run", Run(team).id, "--scope", SCOPE, check=False).stderr
    journal = cli("audit", "list", "--resource", SCOPE, role="auditor").stdout
    for printed in (cli("lease", "list").stdout, cli("resource", "show", SCOPE).stdout, conflict, journal):
        assert re.search(rf"{second.id} .* {NAME}", printed), printed
    assert re.search(rf"{first.id} +host-a:41 .* failed", cli("job", "show", NAME).stdout)

    # No gateway is in use, so nothing mentions one.
    changes = cli("run", "changes", NAME)
    assert "no receipt" in changes.stderr
    assert not re.search("gateway|LATER WRITER", changes.stdout + changes.stderr)

    assert second.lease["id"] in cli("run", "heartbeat", NAME).stdout
    assert "no job is named `refund 8`" in cli("run", "show", "refund 8", check=False).stderr
    cli("run", "revoke", NAME, "--reason=hung")
    assert read(team, job)["state"] == "canceled"


def test_exec_takes_a_job_by_name_and_records_the_given_name_of_its_worker(team):
    job = assign(team, NAME, SCOPE)
    env = team.cluster.cli_env(team.orchestrator.token) | {"RINGFENCE_WORKER_NAME": "night shift"}
    team.cluster.binaries.cli("exec", "--assignment", NAME, "--", "true", env=env)

    [attempt] = read(team, job)["attempts"]
    assert (attempt["worker_name"], attempt["end"]) == ("night shift", "finished")
