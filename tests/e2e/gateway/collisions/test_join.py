"""Separately wrapped commands share a run: in sequence by default, and at the same time with `--join`."""

import signal
from functools import partial

import pytest

from ..presets.exec_support import (
    CURL,
    FILE,
    SITE,
    Session,
    api_config,
    operations,
    output,
    put,
    runs,
    usage,
    wait_for_message,
)
from ..transparent.support import FILES

JOIN = ("--join", "task")
READ = [*CURL, "--fail", FILE]
OTHER_FILE = f"{SITE}/ops/files/b"


@pytest.fixture
def gateway(make_gateway, upstream):
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def start(launch, gateway):
    return partial(launch, gateway)


@pytest.fixture
def unnamed(start):
    return partial(start, is_named=False)


def test_the_commands_of_a_working_tree_share_a_run(start, unnamed, tenant, upstream, tmp_path):
    (tmp_path / "home/.git").mkdir(parents=True)
    output(unnamed(READ))
    output(start(put(body="other")))
    stale = unnamed(put(body="stale"), home=tmp_path / "home/src")
    assert "stale_version" in output(stale, 22)
    [shared] = (run["id"] for run in runs(tenant) if run["name"] == "home")
    assert f"joined {shared}" in stale.stderr and "--name" in stale.stderr

    output(unnamed(READ))
    output(unnamed(put(body="fresh")))
    assert [request.body for request in upstream.writes] == [b"other", b"fresh"]


@pytest.mark.matrix
def test_a_budget_spans_the_commands_of_one_name(start, tenant, upstream, tmp_path):
    tenant.set_rules({"scope": "ops/files/**", "approval_after": 2})

    def delete(name):
        command = [*CURL, "--fail", "--request", "DELETE", f"{SITE}/ops/files/{name}"]
        return start(command, "--name", "cleanup", home=tmp_path / name)

    for name in "ab":
        output(delete(name))
    wait_for_message(delete("c"), "is waiting for approval")
    assert len(upstream.writes) == 2


@pytest.mark.matrix
def test_another_directory_or_allow_list_has_its_own_run(unnamed, tenant, tmp_path):
    a, b = (("--allow", f"ops/files/{name}") for name in "ab")
    for options in [(), (*a, *b), (*b, *a), a]:
        output(unnamed(["true"], *options))
    output(unnamed(["true"], home=tmp_path / "elsewhere"))
    assert sorted(len(run["allow"] or []) for run in runs(tenant)) == [0, 0, 1, 2]


@pytest.mark.matrix
def test_a_busy_run_is_not_shared_until_its_command_is_killed(launch, gateway, unnamed, tenant, tmp_path):
    first = Session(launch, tmp_path, gateway, is_named=False)
    [shared] = runs(tenant)
    assert first.curl(FILE).status == 200
    output(unnamed(put(body="parallel")))
    assert sorted(map(usage, runs(tenant))) == ["active", "idle"]
    assert first.put().status == 412

    first.process.stop(signal.SIGKILL)
    output(unnamed(put(OTHER_FILE)))
    assert operations(tenant)[-1]["run"] == shared["id"]


@pytest.mark.matrix
def test_a_command_beside_a_watcher_is_checked_against_earlier_reads(
    launch, gateway, start, unnamed, upstream, tmp_path
):
    output(unnamed(READ))
    Session(launch, tmp_path, gateway, is_named=False)
    output(start(put(body="other")))
    assert "stale_version" in output(unnamed(put(body="stale")), 22)

    output(unnamed(READ))
    output(unnamed(put(body="fresh")))
    assert [request.body for request in upstream.writes] == [b"other", b"fresh"]


def test_a_credential_ends_with_its_command(launch, gateway, tenant, tmp_path):
    def status(command):
        headers = {"Authorization": f"Bearer {command.env['RINGFENCE_TOKEN']}"}
        return gateway.client.get(f"{gateway.url}/api/ops/files/a", headers=headers).status_code

    first = Session(launch, tmp_path, gateway, is_named=False)
    assert status(first) == 200
    first.finish()
    assert status(first) == 403

    second = Session(launch, tmp_path, gateway, is_named=False)
    assert (status(first), status(second), len(runs(tenant))) == (403, 200, 1)


def test_a_killed_commands_lease_still_excludes_the_next(launch, gateway, unnamed, tmp_path):
    scope = ("--scope", "ops/files/a")
    first = Session(launch, tmp_path, gateway, *scope, "--lock-delay", "1m", is_named=False)
    first.process.stop(signal.SIGKILL)
    assert output(unnamed(["echo", "ran"], *scope), 3) == ""


@pytest.mark.matrix
def test_a_read_in_one_command_protects_the_write_of_the_next(start, tenant, upstream):
    output(start(READ, *JOIN))
    output(start(put(body="other")))
    assert "stale_version" in output(start(put(body="stale"), *JOIN), 22)
    output(start(READ, env={"RINGFENCE_JOIN": "task"}))
    output(start(put(body="fresh"), *JOIN))
    assert [request.body for request in upstream.writes] == [b"other", b"fresh"]
    assert sorted((run["name"], usage(run)) for run in runs(tenant)) == [
        ("agent-2", "idle"),
        ("task", "active"),
    ]


@pytest.mark.matrix
def test_parallel_first_commands_create_one_run(start, tenant):
    for process in [start(put(f"{SITE}/ops/files/{number}"), *JOIN) for number in range(6)]:
        output(process)
    [run] = runs(tenant)
    assert [each["run"] for each in operations(tenant)] == [run["id"]] * 6


def test_another_name_or_principal_gets_its_own_run(start, tenant):
    other = tenant.cluster.role("orchestrator", "other", tenant.name)
    output(start(put(body="first"), *JOIN))
    output(start(put(body="second"), *JOIN, token=other.token))
    output(start(put(body="third"), "--join", "another-task"))
    assert len({each["run"] for each in operations(tenant)}) == 3


def test_joining_never_widens_the_allow_list(start, tenant, upstream):
    for _ in range(2):
        output(start(READ, *JOIN, "--allow", "ops/files/a"))
    assert "outside_allowance" in output(start(put(OTHER_FILE), *JOIN), 22)
    for option in ("--allow", "--scope"):
        wider = start(["echo", "ran"], *JOIN, option, "ops/files/**")
        assert wider.wait() != 0 and wider.stdout == "" and "allow" in wider.stderr, wider.stderr
    assert ([run["allow"] for run in runs(tenant)], upstream.writes) == ([["ops/files/a"]], [])


@pytest.mark.matrix
def test_a_narrower_allow_list_is_not_silently_ignored(start):
    output(start(READ, *JOIN))
    narrower = start(["echo", "ran"], *JOIN, "--allow", "ops/files/a")
    assert narrower.wait() != 0 and narrower.stdout == "" and "allow" in narrower.stderr, narrower.stderr


@pytest.mark.matrix
def test_a_command_can_lease_a_scope_that_the_run_allows(start, tenant):
    output(start(READ, *JOIN, "--allow", "ops/files/**"))
    output(start(put(), *JOIN, "--scope", "ops/files/a"))
    assert [run["state"] for run in runs(tenant)] == ["active"]
    assert tenant.orchestrator.call("GET", "/v1/resources/ops/files/a")["holders"] == []


@pytest.mark.matrix
def test_a_running_command_outlives_others_that_join_or_nest(
    start, launch, gateway, tenant, tmp_path, binaries
):
    outer = Session(launch, tmp_path, gateway, env={"RINGFENCE_JOIN": "task"})
    output(start(READ, *JOIN))
    outer.output(binaries.ringfence, "exec", "--", *READ)
    assert (outer.put().status, len(runs(tenant))) == (200, 1)


@pytest.mark.matrix
def test_the_name_of_an_ended_run_starts_a_new_one(start, tenant):
    output(start(READ, *JOIN))
    tenant.cluster.cli("run", "end", runs(tenant)[0]["id"], token=tenant.orchestrator.token)
    output(start(READ, *JOIN))
    assert sorted(run["state"] for run in runs(tenant)) == ["active", "ended"]
