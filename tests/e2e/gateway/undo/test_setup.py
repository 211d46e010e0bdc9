"""`gateway add` offers recording, and the sample has it on."""

from contextlib import closing

import pytest

from gateway.confine.account import CURL
from gateway.first_use.project import SECRET, Project
from harness.selection import first_in_ci

from ..terminal.shell import Shell

S3 = "s3 https://s3.example.test --username AKID --offline --no-policy"
KUBERNETES = "kubernetes https://k8s.example.test --offline --no-policy"


@pytest.fixture
def project(tmp_path, binaries, cleanup):
    return Project.create(tmp_path, binaries, cleanup)


def recording(project):
    return [name for name, table in project.upstreams.items() if table.get("record_earlier_states")]


@pytest.mark.parametrize("upstream", first_in_ci(S3, KUBERNETES), ids=["s3", "kubernetes"])
def test_without_a_terminal_only_the_option_turns_recording_on(project, upstream):
    project.add(f"{upstream} --name off")
    assert recording(project) == []
    project.config.unlink()
    project.add(f"{upstream} --name on --record-earlier-states")
    assert recording(project) == ["on"]


def test_a_preset_that_cannot_record_rejects_the_option(project):
    add = "ringfence gateway add stripe https://stripe.example.test --offline --record-earlier-states"
    refused = project.attempt(f"echo {SECRET} | {add}")
    assert refused.returncode and "earlier" in refused.stderr and not project.config.exists()


@pytest.mark.parametrize(("reply", "expected"), [("y", ["files"]), ("", [])])
def test_a_terminal_is_asked(project, reply, expected):
    with closing(Shell(project.prefix)) as shell:
        shell.enter(f"ringfence gateway add {S3}")
        shell.expect(r"for \S+: ")
        shell.enter(SECRET)
        shell.expect(r"(?s)undo.*\[y/N\]")
        assert shell.run(reply)[0] == 0
    assert recording(project) == expected


@pytest.mark.matrix
def test_a_write_to_the_sample_store_is_undone_without_any_setup(project):
    project.up("--nodes 1 --sample")
    note = f"{CURL} https://notes.test/plan"
    for name in ("good", "bad"):
        project.run(f"ringfence exec --name {name} -- {note} -X PUT -d {name}")
    [bad] = (run["id"] for run in project.json("run list")["items"] if run["name"] == "bad")
    assert "restored notes/plan" in project.run(f"ringfence run undo {bad} --apply")
    assert project.run(f"ringfence exec -- {note}") == "good"
