"""The guard in the Lighthouse CI server from npm, which uses Express 4 and Sequelize."""

import difflib
import json
import shutil
import subprocess
import uuid
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import httpx
import pytest

from harness import REPOSITORY, reserve_port, wait_until
from harness.api import HTTP

pytestmark = pytest.mark.long

PACKAGES = ["@lhci/server@0.15.1", "sequelize@6.37.8", "pg@8.23.1"]
SOURCES = "node_modules/@lhci/server/src"
MAX_LINES = 23

# The server has no accounts of its own, so the authenticating proxy in front of it names the user.
SET_UP = """
  const {Guard, guardRoutes, migrate} = require('ringfence/express');
  const pool = new (require('pg').Pool)({connectionString: storage.sqlConnectionUrl}).on('error', log);
  await migrate(pool);
  await pool.query("SELECT ringfence.protect('projects', 'project/{id}')");
  await pool.query("SELECT ringfence.protect('builds', 'project/{projectId}')");
  const agent = req => req.get('x-forwarded-user')?.match(/^bot-.+/)?.[0];
  context.routes = guardRoutes(app, (context.guard = await Guard.connect({pool, agent})));
  context.routes.etag('/v1/projects/:projectId', 'project/{projectId}');"""
ROUTES = """const guarded = context.routes.under('/v1/projects', router);
  const project = {resource: 'project/{projectId}', protected: true};
  const dbOf = req => context.guard.db(req, context.storageMethod._sql().sequelize);
  """
IN_TRANSACTION = "db.transaction(transaction => "
BEGIN = "if (!project) throw new E422('Invalid project ID');\n\n    const transaction = await"
AUTHENTICATION = "validateAdminTokenMiddleware(context)"


def guarded_route(method, action):
    """Replace the lines of a route's declaration that precede its handler."""
    call = f"{method}(\n    '/:projectId',\n    "
    options = f"{{...project, action: '{action}', middleware: [{AUTHENTICATION}]}}"
    return f"router.{call}{AUTHENTICATION}", f"guarded.{call}{options}"


EDITS = {
    "server.js": [("const app = express();", f"const app = express();{SET_UP}")],
    "api/routes/projects.js": [
        ("// GET /projects\n", f"{ROUTES}// GET /projects\n"),
        guarded_route("put", "edit"),
        guarded_route("delete", "delete"),
        ("id: req.params.projectId,\n      });", "id: req.params.projectId,\n      }, dbOf(req));"),
        ("deleteProject(req.params.projectId)", "deleteProject(req.params.projectId, dbOf(req))"),
    ],
    "api/storage/sql/sql.js": [
        ("async updateProject(projectUpdates)", "async updateProject(projectUpdates, db)"),
        (
            "short');\n\n    await projectModel.update(",
            f"short');\n\n    await {IN_TRANSACTION}projectModel.update(",
        ),
        ("{id: projectUpdates.id}}\n    );", "{id: projectUpdates.id}, transaction}\n    ));"),
        ("async deleteProject(projectId)", "async deleteProject(projectId, db)"),
        (f"{BEGIN} sequelize.transaction()", f"{BEGIN} db.transaction()"),
    ],
}


@pytest.fixture(scope="module")
def installation(tmp_path_factory):
    directory = tmp_path_factory.mktemp("lighthouse")
    shutil.copytree(Path(__file__).with_name("lighthouse"), directory, dirs_exist_ok=True)
    (directory / "package.json").write_text("{}")
    flags = ["--install-links", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    sdk = str(REPOSITORY / "sdk/typescript")
    subprocess.run(["npm", "install", "--prefer-offline", *flags, *PACKAGES, sdk], cwd=directory, check=True)

    for name, edits in EDITS.items():
        file = directory / SOURCES / name
        text = file.read_text()
        file.with_suffix(".original").write_text(text)
        for old, new in edits:
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        file.write_text(text)
    return directory


@pytest.fixture
def node(installation, postgres, spawn, tmp_path):
    """Start a script beside the application, with an empty home and this test's database."""
    dsn = dict(part.split("=") for part in postgres.create_database().split())
    url = f"postgres://{dsn['user']}@localhost/{dsn['dbname']}?host={dsn['host']}"
    defaults = {"HOME": str(tmp_path), "DATABASE_URL": url, "AWS_EC2_METADATA_DISABLED": "true"}
    return lambda *args, **env: spawn("node", *args, cwd=installation, env=defaults | env)


def output_of(process):
    assert process.wait() == 0, process.stderr
    return json.loads(process.stdout)


class Lighthouse:
    """A running server with one project."""

    def __init__(self, node, **env):
        self._node = node
        self.port = reserve_port()
        server = node("serve.cjs", self.port, **env)
        wait_until("the server listens", lambda: "listening" in server.stdout or not server.running)
        assert server.running, server.stderr

        self.project = {}
        self.project = self.call("createProject", {"name": "first", "externalUrl": ""})
        self.id = self.project["id"]
        self.url = f"http://127.0.0.1:{self.port}/v1/projects/{self.id}"
        self.agent = {"X-Forwarded-User": "bot-1", "X-Lhci-Admin-Token": self.project["adminToken"]}

    def call(self, method, argument):
        """Call a method of the application's own client."""
        return output_of(self._node("client.cjs", self.port, json.dumps([self.project, method, argument])))

    def add_build(self):
        build = {"projectId": self.id, "lifecycle": "unsealed", "hash": "a", "branch": "main"}
        self.call("createBuild", build)

    def name(self):
        return HTTP.get(self.url).json()["name"]

    def read(self, grant):
        """Read the project as an agent, and return the headers for a write."""
        etag = HTTP.get(self.url, headers=self.agent).headers["ETag"]
        return self.agent | {"Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4()), "If-Match": etag}

    def rename(self, headers):
        return HTTP.put(self.url, headers=headers, json={"name": "agent"})


@pytest.fixture
def leased(node, make_cluster):
    """Return a server that has reached its cluster, and a grant for its project."""
    cluster = make_cluster(1)
    server = Lighthouse(node, **cluster.cli_env(cluster.role("target").token))
    wait_until("the guard is ready", lambda: server.rename(server.read("invalid")).status_code == 401)
    return server, cluster.run().acquire(f"project/{server.id}")["grant"]


def test_the_guard_takes_few_lines(installation):
    added = []
    for name in EDITS:
        file = installation / SOURCES / name
        before, after = (each.read_text().splitlines() for each in (file.with_suffix(".original"), file))
        added += [line for line in difflib.ndiff(before, after) if line.startswith("+")]
    assert 0 < len(added) <= MAX_LINES, added


def test_its_own_client_is_served_without_a_cluster(node):
    server = Lighthouse(node, RINGFENCE_URL=f"http://127.0.0.1:{reserve_port()}", RINGFENCE_TOKEN="dummy")
    server.add_build()
    server.call("updateProject", {"id": server.id, "name": "person"})

    assert server.rename(server.agent).status_code == 428
    assert server.rename(server.read("any")).status_code == 503
    assert server.call("findProjectById", server.id)["name"] == "person"
    server.call("deleteProject", server.id)
    assert HTTP.get(server.url).status_code == 404


def test_an_agent_cannot_overwrite_an_edit_that_it_has_not_seen(leased):
    server, grant = leased
    headers = server.read(grant)
    server.call("updateProject", {"id": server.id, "name": "person"})
    assert (server.rename(headers).status_code, server.name()) == (412, "person")
    assert (server.rename(server.read(grant)).status_code, server.name()) == (204, "agent")

    # A build is a child row, and the handler deletes it in a transaction of its own.
    headers = server.read(grant)
    server.add_build()
    assert HTTP.delete(server.url, headers=headers).status_code == 412
    assert HTTP.delete(server.url, headers=server.read(grant)).status_code == 204
    assert HTTP.get(server.url).status_code == 404


def test_a_retry_after_a_lost_response_does_not_write_again(leased):
    server, grant = leased
    headers = server.read(grant) | {"Content-Type": "application/json"}
    with closing(HTTPConnection("127.0.0.1", server.port)) as unread:
        unread.request("PUT", httpx.URL(server.url).path, json.dumps({"name": "agent"}), headers)
        wait_until("the write has committed", lambda: server.name() == "agent")
    server.call("updateProject", {"id": server.id, "name": "person"})

    retry = server.rename(headers)
    assert (retry.status_code, retry.headers["Idempotency-Replayed"]) == (204, "true")
    assert server.rename(headers | {"X-Forwarded-User": "bot-2"}).status_code == 422
    assert server.name() == "person"
