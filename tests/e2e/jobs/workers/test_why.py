"""The CLI says what a job waits or has waited for, who held a resource, and which jobs are stuck."""

import json
import shlex
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from approvals.rules.tenant import GATED, RELEASE, Run, Tenant
from harness import wait_until

from .plain_worker import Worker, assign, end, read

# Longer than any of these tests.
WAIT_MS = 120_000


@pytest.fixture
def team(cluster):
    """A tenant without the jobs of other tests."""
    return Tenant(cluster)


@pytest.fixture
def cli(team):
    def cli(*args, role="auditor", check=True):
        return team.cluster.cli(*args, token=getattr(team, role).token, check=check)

    return cli


@pytest.fixture
def queue(team, pool):
    """Send a request that waits, and return its lease. Any that still waits after the test is ended."""

    def waiting():
        return {lease["id"] for lease in team.auditor.items("/v1/leases", state="waiting")}

    def queue(api, path, **body):
        before = waiting()
        url, body = api.urls[0] + path, body | {"wait_ms": WAIT_MS}
        pool.submit(httpx.post, url, json=body, headers=api.headers, timeout=WAIT_MS / 1000, trust_env=False)
        [lease] = wait_until("the request waits", lambda: waiting() - before)
        return lease

    yield queue
    for lease in team.auditor.items("/v1/leases", state="waiting"):
        end(team, lease["run"], "the test has ended")


def entries(*scopes):
    return [{"scope": scope, "mode": "exclusive"} for scope in scopes]


def queue_job(queue, team, name, scope):
    return queue(team.orchestrator, "/v1/assignments", job=name, write_set=entries(scope), strict=True)


def last_command(printed):
    """Return the arguments of the command with which an explanation ends."""
    program, *arguments = shlex.split(printed.splitlines()[-1])
    assert program == "ringfence", printed
    return arguments


def stuck(cli):
    page = json.loads(cli("job", "list", "--state=stuck", "--output=json").stdout)
    return {job["job"]: job["stuck_because"] for job in page["items"]}


def test_the_printed_command_unblocks_the_root_and_the_wait_is_explained_afterwards(team, cli, queue):
    assign(team, "credit-3", "customer/3")
    export = Run(team, name="export")
    held = export.api.acquire("invoice/7", ttl_ms=WAIT_MS)["id"]
    queue(export.api, "/v1/leases", write_set=entries("customer/3"))
    reservation = queue_job(queue, team, "refund-7", "invoice/7")

    printed = cli("why", "refund-7").stdout
    assert "  `export` has held invoice/7 (exclusive) since" in printed
    assert "    Root: `credit-3` has held customer/3" in printed and "for a worker to take it" in printed
    assert last_command(cli("why", reservation).stdout) == last_command(cli("why", "export").stdout)

    cli(*last_command(printed), role="orchestrator")
    assert f"revoke {held} --fence" in cli("why", "refund-7").stdout
    end(team, export.id, "done")
    Worker(team, team.auditor.items("/v1/assignments", job="refund-7")[0]["id"]).release("finish")

    for role in ("auditor", "orchestrator"):
        printed = cli("why", "refund-7", role=role).stdout
        assert "`refund-7` has finished" in printed
        assert "for invoice/7, behind `export` (holding invoice/7). It got invoice/7 at" in printed

    # An approver reads the queue, but no journal.
    limited = cli("why", "refund-7", role="approver")
    assert "export" not in limited.stdout and "earlier waits are not shown" in limited.stderr
    assert "no job or recent run is named `refund`" in cli("why", "refund", check=False).stderr
    stranger = Tenant(team.cluster).auditor
    assert stranger.send("GET", f"/v1/why/{reservation}").status_code == 404
    assert stranger.call("GET", f"/v1/history?lease={reservation}")["leases"] == []


def test_a_history_has_what_a_run_held_and_not_what_it_asked_for(team, cli, queue):
    holder, patient, hasty = (Run(team, name=name) for name in ("holder", "patient", "hasty"))
    members = [holder.api.acquire(scope, ttl_ms=WAIT_MS)["id"] for scope in ("staging/a", "staging/b")]
    lease = queue(patient.api, "/v1/leases", write_set=[], pool=entries("staging/a", "staging/b"))
    request = {"write_set": entries("staging/a"), "wait_ms": 50}
    assert hasty.api.send("POST", "/v1/leases", request).status_code == 409
    holder.api.call("DELETE", f"/v1/leases/{members[1]}")

    [got] = patient.api.call("GET", f"/v1/history?run={patient.id}")["leases"]
    assert (got["lease"], got["held"], got["blocker_count"]) == (lease, entries("staging/b"), 2)
    [missed] = team.orchestrator.call("GET", f"/v1/history?run={hasty.id}")["leases"]
    assert (missed["held"], missed["end_reason"], missed["waited_ms"] >= 40) == ([], "timed_out", True)
    assert [blocker["run_name"] for blocker in missed["blockers"]] == ["holder", "patient"]
    assert hasty.api.send("GET", f"/v1/history?run={patient.id}").status_code == 403

    [queued] = (
        each for each in team.auditor.items("/v1/audit", run=patient.id) if each["event"] == "lease.queued"
    )
    assert queued["lease_details"]["pool"] == ["staging/a", "staging/b"]

    def leased(run):
        items = json.loads(cli("run", "changes", run.id, "--output=json").stdout)["items"]
        return [item["resource"] for item in items if item["kind"] == "leased"]

    assert (leased(patient), leased(hasty)) == (["staging/b"], [])


def test_the_holders_of_a_resource_at_an_earlier_time(team, cli):
    def moment():
        """Return a time that is later than all records so far, and earlier than the next."""
        time = datetime.now(UTC) + timedelta(milliseconds=2)
        wait_until("it has passed", lambda: datetime.now(UTC) > time + timedelta(milliseconds=2))
        return time.isoformat()

    def holders(time):
        found = json.loads(cli("resource", "show", "invoice/7", "--at", time, "--output=json").stdout)
        return [(span["run_name"], span["end_reason"]) for span in found["leases"]]

    before = moment()
    worker = Worker(team, assign(team, "refund-7", "invoice/7"))
    during = moment()
    worker.release("finish")
    between = moment()
    Run(team, name="report").api.acquire("invoice/**", "optimistic", ttl_ms=WAIT_MS)
    Run(team, name="audit").api.acquire("invoice/7", "optimistic", ttl_ms=WAIT_MS)

    assert (holders(before), holders(during), holders(between)) == ([], [("refund-7", "released")], [])
    assert holders(moment()) == [("report", None), ("audit", None)]
    assert worker.id in cli("resource", "show", "invoice/7", "--at", during).stdout
    assert "before: `refund-7` held invoice/7" in cli("resource", "show", "invoice/7", "--at", between).stdout

    def error(time, role="auditor"):
        return cli("resource", "show", "invoice/7", "--at", time, role=role, check=False).stderr

    assert "an offset" in error("2027-01-05T12:00:00") and "in the future" in error("9000-01-01T12:00:00Z")
    assert "auditor" in error(during, "orchestrator")


@pytest.mark.matrix
def test_a_denied_job_that_keeps_its_write_set_is_stuck(cluster, team, cli):
    team.set_rules(GATED)
    job = assign(team, "ship", RELEASE)
    worker = Worker(team, job)
    approval = worker.request_approval("deploy", RELEASE)["approval"]
    assert last_command(cli("why", "ship").stdout)[:3] == ["approval", "approve", approval]

    team.approver.call("POST", f"/v1/approvals/{approval}/deny", {"reason": "not today"})
    assert stuck(cli) == {}
    worker.fail()
    assert stuck(cli) == {"ship": "denied"}
    assert "stuck: denied" in cli("job", "list").stdout
    assert f"stuck jobs of tenant `{team.name}`: 1" in cluster.cli("doctor", check=False).stdout

    printed = cli("why", "ship").stdout
    assert f"denied {approval} (`not today`)" in printed
    cli(*last_command(printed), role="orchestrator")
    assert (read(team, job)["state"], stuck(cli)) == ("canceled", {})


@pytest.mark.matrix
@pytest.mark.parametrize("is_approved", [True, False])
def test_a_paused_job_is_continued_after_an_approval_and_canceled_after_a_denial(team, cli, is_approved):
    team.set_rules(GATED)
    worker = Worker(team, assign(team, "ship", RELEASE))
    operation = worker.request_approval("deploy", RELEASE)
    worker.release("pause", approvals=[operation["approval"]])
    if is_approved:
        team.approve(operation)
    else:
        team.approver.call("POST", f"/v1/approvals/{operation['approval']}/deny", {"reason": "not today"})

    printed = cli("why", "ship").stdout
    assert last_command(printed)[:2] == ["job", "continue" if is_approved else "cancel"]
    assert (f"` has denied {operation['approval']} (`not today`)" in printed) != is_approved


@pytest.mark.matrix
def test_a_freeze_and_an_unknown_outcome_are_named_with_their_commands(team, cli):
    operation = Run(team).lose_outcome("invoice/7")["id"]
    Run(team, name="next").api.acquire("invoice/7", ttl_ms=WAIT_MS)
    assert last_command(cli("why", "next").stdout)[:3] == ["op", "resolve", operation]

    Worker(team, assign(team, "ship", "orders/7"))
    cli("freeze", "--scope=staging/a", "--scope=orders/**", "--reason=incident 42", role="admin")
    printed = cli("why", "ship").stdout
    assert "A freeze (`incident 42`) stops" in printed and "freeze" not in cli("why", "next").stdout
    cli(*last_command(printed), role="admin")
    printed = cli("why", "ship").stdout
    assert "waits for nothing" in printed and "A freeze stopped its writes for" in printed
    assert "freeze" not in cli("why", "next").stdout


@pytest.mark.long
def test_a_missing_and_a_hung_worker_are_reported_within_a_minute(cluster, team, cli, queue):
    assign(team, "backlog")
    assign(team, "orphan", "invoice/7")
    queue_job(queue, team, "blocked", "invoice/7")
    Worker(team, assign(team, "slow"), stall_ms=300_000)
    hung = assign(team, "hung")
    Worker(team, hung)

    assert stuck(cli) == {}
    wait_until("both are listed", lambda: len(team.auditor.items("/v1/assignments", state="stuck")) >= 2, 60)
    assert stuck(cli) == {"orphan": "no_worker", "hung": "hung_worker"}
    assert f"stuck jobs of tenant `{team.name}`: 2" in cluster.cli("doctor", check=False).stdout
    cli(*last_command(cli("why", "hung").stdout), role="orchestrator")
    assert read(team, hung)["state"] == "reserved"
