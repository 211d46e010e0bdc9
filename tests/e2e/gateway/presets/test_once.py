"""`ringfence exec --once KEY` makes a command an operation, which is approved and runs at most once."""

import hashlib
import os
import signal
from functools import partial

import pytest

from approvals.rules.tenant import GATED, RELEASE, Run
from harness import wait_until
from harness.wait import holds_for

from ..transparent.support import FILES
from .exec_support import (
    GATED_FILES,
    Session,
    api_config,
    approve,
    deny,
    is_alive,
    operations,
    output,
    pending_approval,
    put,
    runs,
    wait_for_message,
)

SCOPE = ("--scope", f"{RELEASE}=deploy")
# Records its start, waits while the file `hold` exists, and exits with the code in the file `code`.
SCRIPT = """#!/bin/sh
echo $$ >> starts
while [ -e hold ]; do sleep 0.05; done
echo deployed
exit "$(cat code)"
"""


class Project:
    """A directory with a deploy script."""

    def __init__(self, launch, tenant, directory):
        self._launch, self._tenant, self.directory = launch, tenant, directory
        directory.mkdir()
        self.script = directory / "deploy.sh"
        for name, text in {"deploy.sh": SCRIPT, "starts": "", "code": "0", "plan": "1.2.3"}.items():
            self.write(name, text)
        self.script.chmod(0o755)

    def write(self, name, text=""):
        (self.directory / name).write_text(text)

    def deploy(self, *options, key="k", args=(), **settings):
        words = (*SCOPE, "--once", key, *options)
        return self._launch(None, ["./deploy.sh", *args], *words, **{"home": self.directory, **settings})

    def begin(self, *options):
        """Start a deploy that continues until `finish`."""
        self.write("hold")
        process = self.deploy(*options)
        wait_until("the script has started", lambda: self.starts or not process.running)
        assert process.running, process.stderr
        return process

    def finish(self):
        (self.directory / "hold").unlink()

    @property
    def starts(self):
        """The process ID of each execution."""
        return [int(pid) for pid in (self.directory / "starts").read_text().split()]

    @property
    def operation(self):
        [operation] = (each for each in operations(self._tenant) if each["key"] == "k")
        return operation

    @property
    def resource(self):
        return self._tenant.orchestrator.call("GET", f"/v1/resources/{RELEASE}")

    def replay(self, code, *words):
        """Assert that the key starts nothing, exits with `code` and prints these words."""
        starts, process = self.starts, self.deploy()
        printed = output(process, code) + process.stderr
        assert all(word in printed for word in words), printed
        assert self.starts == starts


@pytest.fixture
def project(launch, tenant, tmp_path):
    return Project(launch, tenant, tmp_path / "project")


@pytest.mark.matrix_except("42-failed")
@pytest.mark.parametrize(("code", "state"), [(0, "succeeded"), (42, "failed")])
def test_a_finished_key_reports_its_outcome_and_runs_nothing(project, tenant, code, state):
    project.write("code", str(code))
    assert output(project.deploy(), code) == "deployed\n"
    operation = project.operation
    assert (operation["state"], operation["resource"], operation["action"]) == (state, RELEASE, "deploy")
    assert project.resource["holders"] == []
    project.write("code", "1")
    project.replay(code, state, operation["id"])
    assert output(project.deploy(key="next"), 1) == "deployed\n"
    assert [run["state"] for run in runs(tenant)] == ["ended"] * 3


@pytest.mark.matrix
@pytest.mark.parametrize("code", [127, 137, 255])
def test_any_exit_code_of_a_command_that_ran_is_a_failure(project, code):
    project.write("code", str(code))
    output(project.deploy(), code)
    project.replay(code, "failed")


@pytest.mark.matrix
def test_a_replay_needs_no_lease(project, tenant):
    output(project.deploy())
    Run(tenant).api.acquire(RELEASE)
    project.replay(0, "succeeded")


def test_the_approver_sees_the_arguments_the_directory_and_the_digests(project, tenant):
    tenant.set_rules(GATED)
    process = project.deploy("--file", "plan", "--file", "deploy.sh", args=("--to", "prod eu"))
    approval = pending_approval(tenant)
    shown = approval["command"]["$exec"]
    assert (shown["argv"], shown["directory"]) == (["./deploy.sh", "--to", "prod eu"], str(project.directory))
    digests = {name: digest.removeprefix("sha256:") for name, digest in shown["files"].items()}
    contents = {"plan": "1.2.3", "deploy.sh": SCRIPT}
    assert digests == {name: hashlib.sha256(text.encode()).hexdigest() for name, text in contents.items()}
    text = tenant.cluster.cli("approval", "show", approval["id"], token=tenant.approver.token).stdout
    assert all(word in text for word in ("prod eu", str(project.directory), digests["plan"])), text
    wait_for_message(process, rf"http://\S+{approval['id']}")
    assert (project.starts, project.resource["holders"], project.resource["waiting"]) == ([], [], [])
    approve(tenant, approval)
    assert (output(process), project.operation["state"]) == ("deployed\n", "succeeded")


def test_a_file_that_changes_after_the_request_stops_the_command(project, tenant):
    tenant.set_rules(GATED)
    process = project.deploy("--file", "plan")
    approval = pending_approval(tenant)
    project.write("plan", "6.6.6")
    approve(tenant, approval)
    assert output(process, 3) == "" and "plan" in process.stderr
    assert project.starts == [] and project.operation["state"] in ("queued", "canceled")
    assert project.resource["holders"] == []


def test_a_file_that_changes_during_the_wait_for_the_lease_stops_the_command(project, tenant):
    holder = Run(tenant).api
    lease = holder.acquire(RELEASE)
    process = project.deploy("--file", "plan", "--wait", "60s")
    wait_until("the deploy is queued", lambda: project.resource["waiting"])
    project.write("plan", "6.6.6")
    holder.call("DELETE", f"/v1/leases/{lease['id']}")
    assert output(process, 3) == "" and "plan" in process.stderr and project.starts == []


@pytest.mark.matrix_except("arguments")
@pytest.mark.parametrize("change", ["arguments", "content", "files"])
def test_a_key_cannot_be_used_for_another_command(project, change):
    output(project.deploy("--file", "plan"))
    if change == "content":
        project.write("plan", "6.6.6")
    files = () if change == "files" else ("--file", "plan")
    process = project.deploy(*files, args=["--force"] if change == "arguments" else [])
    assert output(process, 3) == "" and "key" in process.stderr
    assert len(project.starts) == 1


@pytest.fixture
def retry(launch, tenant, tmp_path):
    """The same project in another directory, as in a retried CI job."""
    return Project(launch, tenant, tmp_path / "retry")


@pytest.mark.matrix
@pytest.mark.parametrize(("code", "state", "is_absolute"), [(0, "succeeded", True), (42, "failed", False)])
def test_a_retry_in_another_directory_reports_the_first_outcome(project, retry, code, state, is_absolute):
    def deploy(checkout):
        plan = checkout.directory / "plan" if is_absolute else "plan"
        return checkout.deploy("--file", plan, args=[plan, f"--plan={plan}"])

    project.write("code", str(code))
    output(deploy(project), code)
    assert output(second := deploy(retry), code) == "" and retry.starts == []
    assert state in second.stderr and project.operation["id"] in second.stderr
    assert state == "failed" or "new key" not in second.stderr


@pytest.mark.matrix
def test_a_retry_in_another_directory_leaves_an_unfinished_command_alone(project, retry):
    first = project.begin()
    retry.replay(3, "running")
    first.stop()
    assert output(second := retry.deploy(), 3) == ""
    assert "unknown" in second.stderr and "new key" not in second.stderr


@pytest.mark.matrix
def test_a_retry_with_other_content_learns_that_the_first_attempt_ran(project, retry):
    output(project.deploy("--file", "plan"))
    retry.write("plan", "rebuilt")
    assert output(second := retry.deploy("--file", "plan"), 3) == "" and "succeeded" in second.stderr


def test_an_approval_does_not_pass_to_another_directory(project, retry, tenant):
    tenant.set_rules(GATED)
    first = project.deploy()
    approval = pending_approval(tenant)
    first.stop()
    approve(tenant, approval)
    second = retry.deploy()
    approval = pending_approval(tenant)
    assert (approval["command"]["$exec"]["directory"], retry.starts) == (str(retry.directory), [])
    approve(tenant, approval)
    assert output(second) == "deployed\n"
    project.replay(0, "succeeded")
    retry.replay(0, "succeeded")


@pytest.mark.matrix
def test_an_invocation_whose_key_is_taken_over_advises_no_new_key(project, retry, tenant):
    tenant.set_rules(GATED)
    first = project.deploy()
    wait_for_message(first, "apr_")
    second = retry.deploy()
    wait_for_message(second, "apr_")
    approve(tenant, pending_approval(tenant))
    assert (output(second), output(first, 3)) == ("deployed\n", "")
    assert "new key" not in first.stderr


@pytest.mark.matrix
def test_an_unanswered_approval_does_not_spend_the_key(project, retry, tenant):
    tenant.set_rules(GATED | {"approve_within_ms": 1000})
    for _ in range(2):
        assert output(process := project.deploy(), 3) == ""
        assert "expired" in process.stderr and "new key" not in process.stderr
    tenant.set_rules(GATED)
    process = retry.deploy()
    approve(tenant, pending_approval(tenant))
    assert (output(process), len(operations(tenant))) == ("deployed\n", 3)
    project.replay(0, "succeeded")
    retry.replay(0, "succeeded")


@pytest.mark.matrix
def test_the_longest_key_can_ask_again(project, tenant):
    tenant.set_rules(GATED | {"approve_within_ms": 1000})
    deploy = partial(project.deploy, key="k" * 255)
    output(deploy(), 3)
    tenant.set_rules()
    assert [output(deploy()), output(deploy())] == ["deployed\n", ""]


@pytest.mark.matrix
def test_concurrent_invocations_in_two_directories_run_the_command_once(project, retry):
    processes = [each.deploy("--wait", "60s") for each in (project, retry) * 2]
    assert {process.wait() for process in processes} <= {0, 3}
    messages = "".join(process.stderr for process in processes)
    assert len(project.starts + retry.starts) == 1 and "new key" not in messages, messages


def test_a_denied_command_never_runs(project, retry, tenant):
    tenant.set_rules(GATED)
    process = project.deploy()
    deny(tenant, pending_approval(tenant), "change freeze")
    assert output(process, 4) == "" and "change freeze" in process.stderr
    project.replay(4, "change freeze")
    retry.replay(4, "change freeze")
    assert project.starts == []


@pytest.mark.matrix
def test_a_canceled_command_never_runs(project, tenant):
    tenant.set_rules(GATED)
    process = project.deploy()
    pending_approval(tenant)
    tenant.cancel(project.operation)
    assert output(process, 3) == "" and "canceled" in process.stderr
    project.replay(3, "canceled")
    assert project.starts == []


@pytest.mark.matrix
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=lambda each: each.name)
def test_an_interrupted_wait_for_approval_keeps_the_key_usable(project, tenant, number):
    tenant.set_rules(GATED)
    process = project.deploy()
    wait_for_message(process, pending_approval(tenant)["id"])
    assert process.stop(number) in (128 + number, -signal.SIGKILL)
    process = project.deploy()
    wait_for_message(process, "apr_")
    approve(tenant, pending_approval(tenant))
    assert (output(process), len(project.starts)) == ("deployed\n", 1)


@pytest.mark.matrix
def test_a_held_lease_keeps_the_key_and_its_approval_usable(project, tenant):
    tenant.set_rules(GATED)
    holder = Run(tenant).api
    lease = holder.acquire(RELEASE)
    process = project.deploy()
    approve(tenant, pending_approval(tenant))
    assert output(process, 3) == "" and project.operation["state"] == "queued"
    holder.call("DELETE", f"/v1/leases/{lease['id']}")
    assert output(project.deploy()) == "deployed\n"


@pytest.mark.matrix_except("wait")
@pytest.mark.parametrize("options", [("--wait", "60s"), ()], ids=["wait", "no wait"])
def test_concurrent_invocations_run_the_command_once(project, options):
    project.write("hold")
    processes = [project.deploy(*options) for _ in range(4)]
    wait_until("the script has started", lambda: project.starts)
    project.finish()
    codes = [process.wait() for process in processes]
    assert len(project.starts) == 1 and set(codes) <= {0, 3}, [process.stderr for process in processes]
    assert [process.wait() for process in processes if "deployed" in process.stdout] == [0]
    assert project.operation["state"] == "succeeded"


@pytest.mark.matrix
def test_concurrent_invocations_of_one_run_run_the_command_once(project, launch, binaries):
    once = f"'{binaries.ringfence}' exec --scope {RELEASE}:optimistic=deploy --once k -- ./deploy.sh"
    project.write("hold")
    script = f"for _ in 1 2 3 4; do ({once}; echo exited $?) & done; wait"
    process = launch(
        None, ["sh", "-c", script], "--scope", "other/a", "--allow", RELEASE, home=project.directory
    )
    wait_until("all but one have exited", lambda: process.stdout.count("exited") + len(project.starts) >= 4)
    project.finish()
    assert sorted(output(process).splitlines()) == ["deployed", "exited 0", *["exited 3"] * 3]


@pytest.mark.matrix
@pytest.mark.parametrize("leaver", [None, 0, 1])
def test_invocations_that_wait_together_need_one_approval(project, tenant, leaver):
    tenant.set_rules(GATED)
    processes = []
    for _ in range(2):
        processes.append(project.deploy("--wait", "60s"))
        wait_for_message(processes[-1], "apr_")
    if leaver is not None:
        processes.pop(leaver).stop(signal.SIGINT)
    approve(tenant, pending_approval(tenant))
    assert 0 in [process.wait() for process in processes], [process.stderr for process in processes]
    assert (len(project.starts), project.operation["state"]) == (1, "succeeded")


def test_a_running_key_is_reported_and_left_alone(project):
    process = project.begin()
    project.replay(3, "running", project.operation["id"])
    project.finish()
    assert (output(process), project.operation["state"]) == ("deployed\n", "succeeded")


@pytest.mark.matrix
def test_a_command_can_outlast_its_ttl(project):
    process = project.begin("--ttl", "3s")
    holds_for("the operation is running", lambda: project.operation["state"] == "running", 4)
    project.finish()
    assert (output(process), project.operation["state"]) == ("deployed\n", "succeeded")


def revoke_lease(project, tenant, _process):
    [holder] = project.resource["holders"]
    body = {"fence": holder["fence"], "reason": "hung"}
    tenant.admin.call("POST", f"/v1/leases/{holder['lease']}/revoke", body)


def revoke_run(_project, tenant, _process):
    tenant.admin.call("POST", f"/v1/runs/{runs(tenant)[0]['id']}/revoke", {"reason": "hung"})


def signal_exec(number):
    return lambda _project, _tenant, process: os.kill(process.pid, number)


def kill_command(project, _tenant, _process):
    os.kill(project.starts[0], signal.SIGKILL)


@pytest.mark.matrix_except("exec killed")
@pytest.mark.parametrize(
    ("interrupt", "code"),
    [
        pytest.param(kill_command, 137, id="command killed"),
        pytest.param(signal_exec(signal.SIGKILL), -9, id="exec killed"),
        pytest.param(revoke_lease, 3, id="lease revoked"),
        pytest.param(revoke_run, 3, id="run revoked"),
        *(
            pytest.param(signal_exec(number), 128 + number, id=number.name)
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
        ),
    ],
)
def test_an_interrupted_command_is_unknown_and_its_successor_sees_that(project, tenant, interrupt, code):
    process = project.begin("--ttl", "3s")
    interrupt(project, tenant, process)
    assert process.wait() == code, process.stderr
    wait_until("the script has stopped", lambda: not is_alive(project.starts[0]))
    wait_until("the outcome is unknown", lambda: project.operation["state"] == "unknown", 20)
    project.finish()
    project.replay(3, "unknown", project.operation["id"])
    successor = project.deploy("--wait", "60s", key="next")
    assert output(successor) == "deployed\n"
    assert "unknown" in successor.stderr and project.operation["id"] in successor.stderr


def test_a_command_that_exits_cleanly_after_a_signal_is_still_unknown(project):
    project.write("deploy.sh", SCRIPT.replace("echo $$", "trap 'exit 0' TERM; echo $$"))
    assert project.begin().stop() != 0
    assert project.operation["state"] == "unknown"


@pytest.mark.matrix_except("failed-1")
@pytest.mark.parametrize(("state", "code"), [("succeeded", 0), ("failed", 1)])
def test_one_at_a_time_blocks_the_successor_until_the_outcome_is_resolved(project, tenant, state, code):
    tenant.set_rules({"scope": "release/**", "one_at_a_time": True})
    project.begin().stop()
    project.finish()
    unknown, blocked = project.operation["id"], project.deploy(key="next")
    assert output(blocked, 3) == "" and unknown in blocked.stderr
    tenant.approver.call("POST", f"/v1/operations/{unknown}/resolve", {"state": state, "evidence": "checked"})
    project.replay(code, state)
    successor = project.deploy(key="next")
    assert output(successor) == "deployed\n" and "unknown" not in successor.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("code", [127, 126])
def test_a_command_that_cannot_start_keeps_its_key_and_its_approval(project, tenant, code):
    tenant.set_rules(GATED)
    project.script.unlink()
    if code == 126:
        project.write("deploy.sh", SCRIPT)
    process = project.deploy()
    approve(tenant, pending_approval(tenant))
    assert output(process, code) == "" and "deploy.sh" in process.stderr
    assert project.operation["state"] == "queued"
    project.write("deploy.sh", SCRIPT)
    project.script.chmod(0o755)
    assert output(project.deploy()) == "deployed\n"


@pytest.mark.matrix_except("no key")
@pytest.mark.parametrize(
    ("options", "word"),
    [
        (("--once", "k", "--scope", RELEASE), "action"),
        (("--once", "k"), "--scope"),
        (("--once", "", *SCOPE), "--once"),
        (("--file", "plan", *SCOPE), "--once"),
        (("--once", "k", "--file", "missing.plan", *SCOPE), "missing.plan"),
        (("--once", "k", "--file", "/dev", *SCOPE), "/dev"),
    ],
    ids=["no action", "no scope", "empty key", "no key", "missing file", "directory"],
)
def test_incomplete_options_claim_nothing(launch, tenant, options, word):
    process = launch(None, ["echo", "ran"], *options)
    assert process.wait() in (1, 2) and process.stdout == "" and word in process.stderr, process.stderr
    assert operations(tenant) == [] and all(run["state"] == "ended" for run in runs(tenant))


@pytest.mark.matrix
def test_the_first_scope_and_its_first_action_name_the_operation(launch, tenant):
    scopes = ("--scope", "zone/b=rollout,deploy", "--scope", "release/a=build")
    assert output(launch(None, ["sh", "-c", 'echo "$RINGFENCE_LEASE"'], *scopes, "--once", "k")).strip()
    [operation] = operations(tenant)
    assert (operation["resource"], operation["action"]) == ("zone/b", "rollout")


@pytest.mark.matrix
def test_an_approved_command_also_waits_for_the_admission_of_its_run(project, tenant):
    tenant.set_rules({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}, GATED)
    process = project.deploy()
    wait_for_message(process, "the command is waiting for approval")
    approvals = {each["action"]: each for each in tenant.approver.items("/v1/approvals", state="pending")}
    approve(tenant, approvals["deploy"])
    wait_for_message(process, approvals["admit"]["id"])
    assert project.starts == []
    approve(tenant, approvals["admit"])
    assert output(process) == "deployed\n"


@pytest.fixture
def gateway(make_gateway, upstream):
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def session(launch, tmp_path):
    return partial(Session, launch, tmp_path)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "scope",
    ["ops/files/**", "ops/files/a", "ops/files/a:optimistic"],
)
def test_the_command_s_writes_do_not_wait_for_it_but_another_run_s_do(
    session, launch, gateway, tenant, upstream, scope
):
    command = session(gateway, "--scope", f"{scope}=deploy,put", "--once", "k")
    assert command.put(body="first").status == 200
    other = launch(gateway, put(body="other"))
    wait_until("the other write has arrived", lambda: len(operations(tenant)) == 3, 20)
    holds_for("the other write waits", lambda: other.running and len(upstream.writes) == 1, 0.3)
    assert command.put(body="second").status == 200
    assert command.finish() == 0
    output(other)
    assert [request.body for request in upstream.writes] == [b"first", b"second", b"other"]
    assert [each["state"] for each in operations(tenant)] == ["succeeded"] * 4


@pytest.mark.matrix
def test_a_policy_applies_to_the_command_and_to_its_write_separately(launch, gateway, tenant, upstream):
    tenant.set_rules(GATED_FILES | {"one_at_a_time": True})
    process = launch(gateway, put(), "--scope", "ops/files/a=deploy,put", "--once", "k")
    for action in ("deploy", "put"):
        approval = pending_approval(tenant)
        assert (approval["action"], upstream.writes) == (action, [])
        approve(tenant, approval)
    output(process)
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_a_write_with_an_action_that_the_scope_omits_fails_at_once(session, gateway, upstream):
    command = session(gateway, "--scope", "ops/files/**=deploy", "--once", "k")
    result = command.run(*put(), "--max-time", 10)
    assert result.returncode == 22 and "put" in result.stdout, result.stdout + result.stderr
    assert upstream.requests == []
