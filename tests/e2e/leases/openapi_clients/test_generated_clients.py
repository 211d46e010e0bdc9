"""Clients generated from the OpenAPI document by third-party tools."""

import importlib
import json
import subprocess

import pytest

from gateway.presets.github_stripe_support import installed
from harness import REPOSITORY
from harness.process import environment

TYPESCRIPT = REPOSITORY / "sdk/typescript"
PROGRAM = """
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

const headers = { Authorization: `Bearer ${process.env.RINGFENCE_TOKEN}` };
const client = createClient<paths>({ baseUrl: process.env.RINGFENCE_URL, headers });
const { data } = await client.GET("/v1/resources/{resource}", { params: { path: { resource: "group/js" } } });
console.log(data?.highest_fence);

export const lease = (event: components["schemas"]["WatchEvent"]) => event.type === "granted" && event.lease;
const body = { resource: "a/b", action: "c", command: 1 };
// @ts-expect-error The Idempotency-Key header is required.
export const claim = () => client.POST("/v1/operations", { body });
"""


@pytest.fixture
def cluster(make_cluster, tmp_path, monkeypatch):
    cluster = make_cluster(1)
    (tmp_path / "openapi.json").write_bytes(cluster.leader().get("/openapi.json").content)
    monkeypatch.chdir(tmp_path)
    return cluster


def run(*command, env=None):
    result = subprocess.run(command, capture_output=True, text=True, env=environment(env), check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_openapi_python_client(cluster, tmp_path, monkeypatch):
    (tmp_path / "config.yaml").write_text("post_hooks: []")
    options = "generate --path openapi.json --config config.yaml --meta none --output-path generated"
    output = run(installed("openapi", "bin/python"), "-m", "openapi_python_client", *options.split())
    assert "Unable to" not in output, output
    monkeypatch.syspath_prepend(tmp_path)
    package, models, acquire, show = (
        importlib.import_module(f"generated{name}")
        for name in ("", ".models", ".api.leases.acquire_lease", ".api.resources.get_resource")
    )
    with package.AuthenticatedClient(cluster.urls[0], cluster.run().token) as client:
        entry = models.WriteSetEntry(scope="group/js", mode=models.Mode.EXCLUSIVE)
        with client.get_httpx_client().stream("GET", "/v1/watch") as stream:
            lease = acquire.sync(client=client, body=models.AcquireLease(write_set=[entry]))
            line = next(line for line in stream.iter_lines() if "granted" in line)
        assert show.sync("group/js", client=client).highest_fence == lease.fence
    assert models.WatchEventGranted.from_dict(json.loads(line.removeprefix("data:"))[0]).lease == lease.id


@pytest.mark.matrix
def test_openapi_typescript(cluster, tmp_path):
    holder = cluster.run()
    (tmp_path / "node_modules").symlink_to(TYPESCRIPT / "node_modules")
    (tmp_path / "main.mts").write_text(PROGRAM)
    run("node_modules/.bin/openapi-typescript", "openapi.json", "--output", "api.d.ts")
    options = "--strict --skipLibCheck --module nodenext --types node main.mts"
    run("node_modules/.bin/tsc", *options.split())
    assert holder.acquire("group/js")["fence"] == int(
        run("node", "main.mjs", env=cluster.cli_env(holder.token))
    )
