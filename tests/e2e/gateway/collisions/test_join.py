"""`ringfence exec --join` makes separately wrapped commands one run."""

from functools import partial

import pytest

from ..presets.exec_support import CURL, FILE, SITE, Session, api_config, operations, output, put, runs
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


def test_a_read_in_one_command_protects_the_write_of_the_next(start, tenant, upstream):
    output(start(READ, *JOIN))
    output(start(put(body="other")))
    assert "stale_version" in output(start(put(body="stale"), *JOIN), 22)
    output(start(READ, env={"RINGFENCE_JOIN": "task"}))
    output(start(put(body="fresh"), *JOIN))
    assert [request.body for request in upstream.writes] == [b"other", b"fresh"]
    assert sorted((run["name"], run["state"]) for run in runs(tenant)) == [
        ("curl", "ended"),
        ("task", "active"),
    ]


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
