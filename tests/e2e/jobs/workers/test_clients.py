"""Real clients that know nothing of steps write once, despite a lost response and a retry of the job."""

import os
import sys
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from gateway.presets.github_stripe_support import direct_starter, installed, output
from gateway.tools.support import Mock, returns
from harness.api import HTTP
from harness.gateway import DROP, Gateway, MockUpstream, Reply
from harness.selection import first_in_ci

from .shop import reply_of

CLIENTS = Path(__file__).parent / "clients"
WORKERS = {"python": [sys.executable, CLIENTS / "worker.py"], "typescript": ["node", CLIENTS / "worker.mjs"]}
CONFIG = """
    [upstreams.stripe]
    preset = "stripe"
    url = "{url}"
    hosts = ["stripe.example.test"]
    listen = "127.0.0.1:0"
    auth = {{ type = "bearer", secret_file = "secret" }}

    [upstreams.github]
    preset = "github"
    url = "{url}"
    hosts = ["github.example.test"]
    auth = {{ type = "bearer", secret_file = "secret" }}

    [upstreams.files]
    preset = "s3"
    url = "{url}"
    hosts = ["s3.example.test"]

    [upstreams.files.auth]
    type = "aws_sigv4"
    region = "us-east-1"
    service = "s3"
    access_key_id_file = "secret"
    secret_file = "secret"
"""


class Site:
    """A gateway in front of mock services. Its clients lose the response to the first write."""

    def __init__(self, directory, tenant, upstream, cleanup):
        self.upstream, self.has_lost, self._cleanup = upstream, False, cleanup
        upstream.default = self._serve
        self.notes = cleanup.enter_context(closing(Mock(directory / "notes", "json both")))
        self.notes.update(steps={"write": vars(returns("written"))})
        config = CONFIG.format(url=upstream.url) + self.notes.table()
        self.gateway = Gateway(
            directory / "gateway", tenant.cluster, config, {"secret": "dummy-secret"}, tenant.name
        )
        cleanup.callback(self.gateway.kill)
        self.gateway.start()

    @property
    def write_count(self):
        return len(self.upstream.writes) + sum("text" in each for each in self.notes.arguments)

    def _serve(self, request):
        if request.method == "POST":
            return Reply(200, {"id": "written", "body": "written"})
        return Reply(200, headers={"ETag": '"written"'}) if self.write_count else Reply(404)

    def lossy(self, url):
        def forward(request):
            if request.method == "GET" and "event-stream" in request.headers.get("Accept", ""):
                return Reply(405)
            response = HTTP.request(
                request.method, url + request.path, headers=request.headers, content=request.body
            )
            if self.write_count and request.method != "GET" and not self.has_lost:
                self.has_lost = True
                return DROP
            return reply_of(response.status_code, response.content, response.headers)

        front = self._cleanup.enter_context(closing(MockUpstream()))
        front.default = forward
        return front.url


@pytest.mark.parametrize(
    ("sdk", "name", "tool"),
    first_in_ci(
        ("typescript", "mcp_http", "mcp"),
        ("typescript", "mcp_stdio", "mcp"),
        ("typescript", "command", None),
        ("typescript", "stripe", "stripe"),
        ("python", "mcp_http", None),
        ("python", "mcp_stdio", None),
        ("python", "command", None),
        ("python", "stripe", "stripe"),
        ("python", "boto3", "aws"),
        ("python", "github", "github"),
    ),
)
def test_client_writes_once(tenant, client, binaries, upstream, tmp_path, cleanup, sdk, name, tool):
    site = Site(tmp_path, tenant, upstream, cleanup)
    job = uuid4().hex
    scopes = ["stripe/refunds/**", "stripe/charges/**", "github/acme/**", "files/reports/**", f"notes/{job}"]
    assignment = client.assign_job(job, scopes)
    cleanup.callback(client.cancel_assignment, assignment)

    variables = tenant.cluster.cli_env(tenant.orchestrator.token) | {
        "PATH": f"{binaries.ringfence.parent}:{os.environ['PATH']}",
        "RINGFENCE_GATEWAY_URL": site.lossy(site.gateway.url),
        "STRIPE_LISTENER": site.lossy(site.gateway.upstream_url("stripe")),
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    if tool:
        [variables["PYTHONPATH"]] = installed(tool, "lib").glob("*/site-packages")
        variables["NODE_PATH"] = installed(tool, "") / "node_modules"
    worker = direct_starter(tmp_path / "home", variables, cleanup)([*WORKERS[sdk], name, assignment])

    assert "written" in output(worker)
    job = client.get_job(assignment)
    assert (site.write_count, site.has_lost, job["state"]) == (1, True, "finished")
    assert [(each["name"], each["outcome"], each["attempt"]) for each in job["history"]] == [
        ("write", "done", 1)
    ]
