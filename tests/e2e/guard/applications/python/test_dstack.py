"""dstack (FastAPI, SQLAlchemy and asyncpg) as published, with `protect_models` and `guard_router`."""

import json
import subprocess
import sys
import tarfile
import uuid
from contextlib import ExitStack, closing
from xml.etree import ElementTree

import pytest
import ringfence
from pydantic_ai import Agent
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from ringfence.agents import Unfinished
from ringfence.agents.pydantic_ai import AgentJob

from harness import Cluster, wait_until
from harness.gateway import Gateway

from . import dstack_edits
from .dstack_edits import ANN, EDITS, sender
from .sites import Site

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
SITE, RELEASE = Site("dstack", "target/tools"), "dstack-0.22.5"
SETTINGS = {
    "DSTACK_DATABASE_URL": "postgresql+asyncpg://",
    "DSTACK_DO_NOT_UPDATE_DEFAULT_PROJECT": "1",
    "DSTACK_SERVER_ADMIN_TOKEN": "ann-token",
    "DSTACK_SERVER_BACKGROUND_PROCESSING_DISABLED": "1",
    "DSTACK_SERVER_CONFIG_DISABLED": "1",
}
OWN_TESTS = ["exports", "imports", "projects", "public_keys", "secrets", "users"]
# A guard does not publish the reads that use POST.
READ_ROUTE = """
[[upstreams.dstack.routes]]
method = "POST"
path = "/api/{}"
kind = "read"
resource = "dstack/other"
"""
READS = ["projects/{name}/get", "project/{name}/secrets/list", "project/{name}/secrets/get"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, binaries):
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture(scope="module")
def dsn(postgres):
    return postgres.create_database()


@pytest.fixture(scope="module")
def url(tmp_path_factory, cluster, dsn):
    SITE.install()
    variables = SETTINGS | cluster.cli_env(cluster.role("target").token)
    with SITE.serve(tmp_path_factory.mktemp("dstack") / "site", dsn, variables) as url:
        yield url


@pytest.fixture(scope="module")
def ann(url):
    return sender(url, headers=ANN, trust_env=False)


@pytest.fixture(scope="module")
def token(url, ann):
    """Create the users, and return the agent's token."""
    for name in ("carl", "dora", "bot"):
        ann("users/create", {"username": name, "global_role": "admin"}).raise_for_status()
    token = ann("users/refresh_token", {"username": "bot"}).json()["creds"]["token"]

    headers = {"Authorization": f"Bearer {token}", "Ringfence-Grant": "invalid"}
    probe = sender(url, headers=headers, trust_env=False)
    wait_until("the guard has started", lambda: probe("users/delete", {"users": []}).status_code == 401)
    return token


@pytest.fixture
def project(ann):
    name = uuid.uuid4().hex
    ann("projects/create", {"project_name": name}).raise_for_status()
    return name


@pytest.fixture(scope="module")
def gateway(tmp_path_factory, cluster, url, token):
    (token_file := tmp_path_factory.mktemp("token") / "token").write_text(token)
    options = ["--guarded", "--name", "dstack", "--upstream-url", url, "--token-file", token_file]
    draft = cluster.cli("gateway", "init", *options).stdout.splitlines(keepends=True)
    config = "".join(line for line in draft if not line.startswith("listen ="))
    config += "".join(map(READ_ROUTE.format, READS))
    with ExitStack() as stack:
        gateway = Gateway(tmp_path_factory.mktemp("gateway"), cluster, config)
        stack.callback(gateway.kill)
        yield gateway.start()


def test_the_guard_takes_at_most_15_lines_for_over_20_tables(url, dsn, postgres):
    assert 0 < SITE.added_lines() <= 15
    assert int(postgres.sql(dsn, "SELECT count(*) FROM ringfence.protected_tables")) > 20


def test_its_own_tests_pass_as_they_do_without_the_guard(tmp_path, postgres):
    def outcomes(guarded):
        directory, dsn = tmp_path / str(guarded), postgres.create_database()
        variables = SITE.prepare(directory, dsn, SETTINGS, guarded)
        files = [source / f"src/tests/_internal/server/routers/test_{name}.py" for name in OWN_TESTS]
        options = ["-q", "-p", "own_tests", "--runpostgres", "-k", "not sqlite", "--junitxml", "report.xml"]
        subprocess.run(
            ["env", "-i", *variables, SITE.python, "-m", "pytest", *options, *files], cwd=directory
        )

        assert postgres.sql(dsn, "SELECT to_regnamespace('ringfence') IS NOT NULL") == "ft"[guarded]
        cases = ElementTree.parse(directory / "report.xml").iter("testcase")
        return {(case.get("classname"), case.get("name")): [each.tag for each in case] for case in cases}

    SITE.install()
    source = unpack_source(tmp_path)
    plain = outcomes(guarded=False)
    assert sum(not problems for problems in plain.values()) > 100
    assert outcomes(guarded=True) == plain


def unpack_source(directory):
    """Only the source distribution has the tests."""
    downloads = SITE.python.parents[1]
    if not (archive := downloads / f"{RELEASE}.tar.gz").exists():
        options = ["--quiet", "--no-deps", "--no-binary", "dstack", "--dest", downloads]
        subprocess.run(
            [sys.executable, "-m", "pip", "download", *options, RELEASE.replace("-", "==")], check=True
        )

    with tarfile.open(archive) as tar:
        wanted = (f"{RELEASE}/src/tests/", f"{RELEASE}/pyproject.toml")
        tar.extractall(directory, [each for each in tar if each.name.startswith(wanted)])
    return directory / RELEASE


@pytest.mark.parametrize("kind", EDITS)
def test_a_job_finishes_without_losing_a_persons_edit(cluster, url, token, ann, project, kind):
    edit, statuses = EDITS[kind](project), []
    login = {"headers": {"Authorization": f"Bearer {token}"}, "trust_env": False}

    def read() -> str:
        return json.dumps(edit.read(sender(url, auth=ringfence.GuardAuth(read=True), **login)))

    def write(seen: list[str]) -> str:
        response = edit.write(sender(url, auth=ringfence.GuardAuth(), **login), seen)
        statuses.append(response.status_code)
        return response.text

    def reply(messages, _):
        results = [
            part.content for each in messages for part in each.parts if part.part_kind == "tool-return"
        ]
        if len(results) != 1:
            return ModelResponse([TextPart("Done.") if results else ToolCallPart("read", {})])
        if not statuses:
            edit.interfere(ann)
        return ModelResponse([ToolCallPart("write", {"seen": json.loads(results[0])})])

    def attempt():
        with client.take(job_id) as lease:
            job = AgentJob(lease, reads=["read"], guarded=True)
            agent = Agent(FunctionModel(reply), tools=[read, write])
            job.finish(agent.run_sync("Edit the project.", capabilities=[job.capability]))

    edit.prepare(ann)
    with ringfence.Client(cluster.urls, cluster.role("orchestrator").token) as client:
        job_id = client.assign_job(project, [ringfence.Scope("dstack/**", "optimistic")])
        # Without a direct read, only a new conversation resolves the conflict.
        with pytest.raises(Unfinished):
            attempt()
        attempt()
    assert (statuses, tuple(edit.read(ann))) == ([412, 200], edit.expected)


@pytest.mark.parametrize("kind", EDITS)
def test_a_command_finishes_without_losing_a_persons_edit(cluster, gateway, url, ann, project, kind):
    def run(*interferes):
        options = ["--gateway", gateway.url, "--scope", "dstack/**:optimistic"]
        command = [sys.executable, dstack_edits.__file__, url, kind, project, *interferes]
        return cluster.cli("exec", *options, "--", *command, token=orchestrator.token, check=False).stdout

    edit, orchestrator = EDITS[kind](project), cluster.role("orchestrator")
    edit.prepare(ann)
    assert run("interferes").startswith("412 ")
    assert run().startswith("200 ")
    assert tuple(edit.read(ann)) == edit.expected
