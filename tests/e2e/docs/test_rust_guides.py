"""The Rust guides, whose programs are in examples/guides/rust and examples/shop."""

import re
from contextlib import closing

import pytest

from harness import REPOSITORY, Process, reserve_port, wait_until

from .guides.cluster import LocalCluster
from .guides.programs import shows
from .pages import blocks

CLIENT, GUARD, JOBS = "guides/client.md", "guides/guard.md", "guides/rust-jobs.md"
APPROVALS = "guides/job-approvals.md"


@pytest.mark.parametrize(("page", "file"), [(CLIENT, "hold.rs"), (GUARD, "service.rs")])
def test_a_guide_prints_its_whole_program(page, file):
    _comment, code = (REPOSITORY / "examples/guides/rust" / file).read_text().split("\n", 1)
    assert blocks(page, "rust,ignore") == [code]


def test_each_excerpt_is_part_of_the_shop():
    source = " ".join(" ".join(file.read_text().split()) for file in REPOSITORY.glob("examples/shop/*.rs"))
    assert [
        excerpt for excerpt in blocks(JOBS, "rust,ignore") if " ".join(excerpt.split()) not in source
    ] == []


@pytest.fixture
def env(binaries, tmp_path, cleanup):
    cluster = cleanup.enter_context(closing(LocalCluster(tmp_path, binaries)))
    return {"HOME": str(tmp_path), "RINGFENCE_DIR": str(cluster.directory), "no_proxy": "*"}


@pytest.fixture
def database(postgres, env):
    dsn = dict(part.split("=") for part in postgres.create_database().split())
    env["DATABASE_URL"] = "postgres:///{dbname}?host={host}&user={user}".format(**dsn)


@pytest.fixture
def assert_output(binaries, env, tmp_path, cleanup):
    """Run a script in which 8080 stands for a free port, and compare its output with a page's and `more`."""

    def run(page, script, more=""):
        port = str(reserve_port())
        path = f"PATH={binaries.ringfence.parent}:{binaries.example('shop').parent}:$PATH\n"
        command = ["bash", "-euc", path + script.replace("8080", port)]
        shell = Process(command, tmp_path / "shell", env | {"LISTEN": f"127.0.0.1:{port}"})
        cleanup.callback(shell.kill)

        assert shell.wait(120) == 0, shell.stderr
        assert shows("".join(blocks(page, "text")) + more, shell.stdout), shell.stdout + shell.stderr

    return run


def test_a_write_under_a_lease(assert_output, binaries, env, tmp_path, cleanup):
    service = Process(
        [binaries.ringfence, "demo-target", "--db", tmp_path / "alerts"], tmp_path / "service", env
    )
    cleanup.callback(service.kill)
    env["ALERTS_URL"] = wait_until("the service listens", lambda: re.search(r"(http\S+)\n", service.stdout))[
        1
    ]

    [script] = blocks(CLIENT, "sh")
    assert_output(CLIENT, re.sub("cargo run .* -- ", "guides ", script))


@pytest.mark.usefixtures("database")
def test_a_write_from_before_an_edit_is_rejected(assert_output):
    assert_output(GUARD, "".join(blocks(GUARD, "sh")[1:]) + "kill %1")


@pytest.mark.usefixtures("database")
def test_a_duplicate_a_takeover_an_edit_and_an_approval(assert_output):
    script = "".join(blocks(JOBS, "sh")[1:] + blocks(APPROVALS, "sh")[2:]) + "kill %1"
    script = script.replace("shop serve", "shop serve --listen 127.0.0.1:8080")
    assert_output(JOBS, script, more=blocks(APPROVALS, "text")[-1])
