"""The Rust guides, whose programs are in examples/guides/rust and examples/refunds."""

import re
import textwrap
from contextlib import closing, suppress

import httpx
import psycopg
import pytest

from harness import REPOSITORY, LocalCluster, Process, reserve_port, wait_until
from harness.api import HTTP

from .guides.programs import shows
from .pages import blocks

CLIENT, GUARD, JOBS = "guides/client.md", "guides/guard.md", "guides/rust-jobs.md"


@pytest.mark.parametrize(("page", "file"), [(CLIENT, "hold.rs"), (GUARD, "service.rs")])
def test_a_guide_prints_its_whole_program(page, file):
    _comment, code = (REPOSITORY / "examples/guides/rust" / file).read_text().split("\n", 1)
    assert blocks(page, "rust,ignore") == [code]


def test_the_guards_rustdoc_opens_with_the_program_of_its_guide():
    [program] = blocks(GUARD, "rust,ignore")
    rustdoc = re.sub(r"(?m)^//! ?", "", (REPOSITORY / "crates/guard/src/lib.rs").read_text())
    assert program in rustdoc.split("```")[1]


def test_the_guide_to_jobs_quotes_its_crate():
    crate = REPOSITORY / "examples/refunds"
    *files, service = [(crate / f"src/{name}.rs").read_text() for name in ("main", "worker", "service")]
    *printed, excerpt = blocks(JOBS, "rust,ignore")
    assert printed == files
    assert textwrap.indent(excerpt, "    ") in service

    [dependencies] = blocks(JOBS, "toml")
    assert (crate / "Cargo.toml").read_text().endswith(dependencies.replace("../ringfence/", "../../"))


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
    """Run a script in which 8080 stands for a free port, and compare its output with a page's."""

    def run(page, script):
        port = str(reserve_port())
        path = f"PATH={binaries.ringfence.parent}:{binaries.example('shop').parent}:$PATH\n"
        command = ["bash", "-euc", path + script.replace("8080", port)]
        shell = Process(command, tmp_path / "shell", env | {"LISTEN": f"127.0.0.1:{port}"})
        cleanup.callback(shell.kill)

        assert shell.wait(120) == 0, shell.stderr
        # On a busy machine, sqlx logs the migration as slow.
        output = re.sub(r"(?m)^.* WARN sqlx::query: slow statement.*\n", "", shell.stdout)
        assert shows("".join(blocks(page, "text")), output), shell.stdout + shell.stderr

    return run


def test_a_write_under_a_lease(assert_output, binaries, env, tmp_path, cleanup):
    service = Process(
        [binaries.ringfence, "demo-target", "--db", tmp_path / "alerts"], tmp_path / "service", env
    )
    cleanup.callback(service.kill)
    env["ALERTS_URL"] = wait_until("the service listens", lambda: re.search(r"(http\S+)\n", service.stdout))[
        1
    ]

    _setup, script = blocks(CLIENT, "sh")
    assert_output(CLIENT, re.sub("cargo run .* -- ", "guides ", script))


@pytest.mark.matrix
@pytest.mark.usefixtures("database")
def test_a_write_from_before_an_edit_is_rejected(assert_output):
    assert_output(GUARD, "".join(blocks(GUARD, "sh")[1:]) + "kill %1")


@pytest.mark.usefixtures("database")
def test_the_service_does_not_start_without_a_token(binaries, env, tmp_path, cleanup):
    del env["RINGFENCE_DIR"]
    env |= {"RINGFENCE_URL": f"http://127.0.0.1:{reserve_port()}", "LISTEN": "127.0.0.1:0"}
    service = Process([binaries.example("guides"), "service"], tmp_path / "service", env)
    cleanup.callback(service.kill)

    assert service.wait(60) != 0
    assert "no target token" in service.stderr


@pytest.mark.matrix
@pytest.mark.usefixtures("database")
def test_a_refund_is_paid_once_despite_an_approval_a_lost_response_and_a_hung_worker(
    assert_output, env, tmp_path
):
    env["TMPDIR"] = str(tmp_path)
    assert_output(JOBS, "".join(blocks(JOBS, "sh")[1:]) + "kill %1")


def test_the_agent_and_the_front_page_are_the_programs_that_run():
    [excerpt] = blocks(CLIENT, "rust,no_run")
    assert excerpt in (REPOSITORY / "examples/guides/rust/discount.rs").read_text()

    [program] = blocks(CLIENT, "rust,ignore")
    front_page = re.sub(r"(?m)^//! ?", "", (REPOSITORY / "crates/client/src/lib.rs").read_text())
    assert program.replace("pub(crate) ", "") in front_page


@pytest.mark.parametrize("measure", [str.splitlines, str.split, list], ids=["lines", "words", "characters"])
def test_the_tutorial_is_at_most_half_as_long_again_as_in_python(measure):
    python = "".join(file.read_text() for file in REPOSITORY.glob("examples/guides/tutorial/*.py"))
    rust = (REPOSITORY / "examples/guides/rust/tutorial.rs").read_text()
    assert len(measure(rust)) <= 1.5 * len(measure(python))


def test_the_readmes_job_is_a_doctest():
    [lines] = [block for block in blocks("../README.md", "rust,ignore") if "new_job" in block]
    assert lines in re.sub(r"(?m)^/// ?", "", (REPOSITORY / "crates/client/src/job/worker.rs").read_text())


@pytest.mark.matrix
@pytest.mark.usefixtures("database")
def test_the_agent_reads_again_after_a_persons_edit(binaries, env, tmp_path, cleanup):
    ann, observer = (
        cleanup.enter_context(psycopg.connect(env["DATABASE_URL"], autocommit=True)) for _ in "12"
    )
    ann.execute(
        "CREATE TABLE products (id serial PRIMARY KEY, cents int); INSERT INTO products VALUES (1, 100)"
    )
    address = f"127.0.0.1:{reserve_port()}"
    env |= {"LISTEN": address, "SHOP_URL": f"http://{address}"}

    def start(program):
        process = Process([binaries.example("guides"), program], tmp_path / program, env)
        cleanup.callback(process.kill)
        return process

    def gives_positions():
        with suppress(httpx.ConnectError):
            read = HTTP.get(f"http://{address}/products/1", headers={"Ringfence-Read": "true"})
            return "Ringfence-Read-Position" in read.headers

    start("service")
    wait_until("the shop has reached the cluster", gives_positions)

    waits = set()

    def has_tried_again():
        blocked = """SELECT query_start FROM pg_stat_activity
            WHERE datname = current_database() AND wait_event_type = 'Lock'"""
        waits.update(observer.execute(blocked))
        assert agent.running, agent.stderr
        return len(waits) > 1

    # The agent reads the old price. Its write waits for this transaction, and is rolled back at least once.
    with ann.transaction():
        ann.execute("UPDATE products SET cents = 200")
        agent = start("discount")
        wait_until("the agent writes again", has_tried_again)

    assert agent.wait(60) == 0, agent.stderr
    assert agent.stdout == '{"cents":180}\n'
