"""A job's step queries and mutates through one GraphQL or MCP client, at a real guard."""

import asyncio
import json
import subprocess
import sys
import uuid
from contextlib import ExitStack, closing

import psycopg
import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import REPOSITORY, Cluster, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import DROP, MockUpstream
from jobs.workers.shop import reply_of

from .worker import attempt

CLIENTS = ["python-mcp", "python-graphql", "typescript-mcp", "typescript-graphql"]
pytestmark = pytest.mark.parametrize("note", CLIENTS, indirect=True)


@pytest.fixture(scope="module")
def service(tmp_path_factory, binaries, postgres):
    directory, dsn, port = tmp_path_factory.mktemp("endpoints"), postgres.create_database(), reserve_port()
    with ExitStack() as stack:
        tenant = Tenant(stack.enter_context(closing(Cluster(directory, binaries, 1))).start())
        command = [sys.executable, "-m", "uvicorn", "jobs.endpoints.notes_app:app", "--port", port]
        env = tenant.cluster.cli_env(tenant.target.token) | {"DATABASE_URL": dsn, "TENANT": tenant.name}
        app = Process(command, directory / "notes", env, cwd=REPOSITORY / "tests/e2e")
        stack.callback(app.kill)
        wait_until("the service listens", lambda: "running on" in app.stderr or not app.running, 120)
        assert app.running, app.stderr
        yield tenant, f"http://127.0.0.1:{port}", stack.enter_context(psycopg.connect(dsn, autocommit=True))


class Note:
    """A note with its job. Each of `faults` applies to one mutation: `edit` before it, or `lose` after it."""

    def __init__(self, service, front, client_name):
        self.tenant, self._url, self._db = service
        self._front, front.default = front, self._forward
        self._language, self._protocol = client_name.split("-")
        self.id, self.faults = uuid.uuid4().hex, []
        self._db.execute("INSERT INTO notes VALUES (%s)", [self.id])
        self.cluster = {"cluster": self.tenant.cluster.urls[0], "token": self.tenant.orchestrator.token}
        with ringfence.Client(*self.cluster.values()) as client:
            self.job = client.assign_job(self.id, f"note/{self.id}")

    def _forward(self, request):
        is_mutation = request.method == "POST" and "ringfence-grant" in request.headers
        fault = self.faults.pop(0) if is_mutation and self.faults else None
        if fault == "edit":
            self._db.execute("UPDATE notes SET text = text || 'person,' WHERE id = %s", [self.id])

        url = self._url + request.path
        response = HTTP.request(request.method, url, headers=request.headers, content=request.body)
        return DROP if fault == "lose" else reply_of(response.status_code, response.content, response.headers)

    def attempt(self, text="agent", reads=1, retries=False):
        plan = self.cluster | {"job": self.job, "url": f"{self._front.url}/{self._protocol}", "id": self.id}
        plan |= {"text": text, "reads": reads, "retries": retries}
        if self._language == "python":
            return asyncio.run(attempt(plan))
        command = ["node", REPOSITORY / "sdk/typescript/test/client/endpoint-worker.js", json.dumps(plan)]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout)

    @property
    def text(self):
        return self._db.execute("SELECT text FROM notes WHERE id = %s", [self.id]).fetchone()[0]

    def changes(self):
        command = ["run", "changes", self.job, "--output=json"]
        items = json.loads(self.tenant.cluster.cli(*command, token=self.cluster["token"]).stdout)["items"]
        return [(item["resource"], item["count"]) for item in items if item["kind"] == "changed"]


@pytest.fixture
def note(request, service, cleanup):
    return Note(service, cleanup.enter_context(closing(MockUpstream())), request.param)


@pytest.mark.matrix_except("python-mcp")
def test_a_failed_200_is_not_written_and_a_lost_response_is_replayed(note):
    failed = note.attempt("rude")
    assert (failed["error"], note.text) == ("WriteRejected", "")
    assert "the text is rude" in failed["results"][0]

    note.faults = ["lose"]
    assert note.attempt()["results"] == []
    # The further read gives the mutation another JSON-RPC ID.
    assert (note.attempt(reads=2), note.text) == ({"results": ["agent"], "error": None}, "agent")
    assert wait_until("the cluster has the receipt", note.changes) == [(f"note/{note.id}", 1)]


@pytest.mark.matrix
def test_retry_on_conflict_repeats_the_query_and_resends_a_lost_mutation(note):
    note.faults = ["edit", "lose"]
    seen = note.attempt(retries=True)
    assert (seen["error"], seen["results"][-1], note.text) == (None, "person,agent", "person,agent")
    assert "stale_version" in seen["results"][0]


@pytest.mark.matrix
def test_a_mutation_waits_for_its_approval(note):
    note.tenant.set_rules({"scope": f"note/{note.id}", "approval": "per_operation"})
    assert (note.attempt(), note.text) == ({"results": ["pending"], "error": "ApprovalPending"}, "")

    with ringfence.Client(note.cluster["cluster"], note.tenant.approver.token) as approver:
        [approval] = approver.approvals(state="pending")
        approver.approve(approval["id"], approval["fingerprint"])
    assert (note.attempt(reads=2), note.text) == ({"results": ["agent"], "error": None}, "agent")
