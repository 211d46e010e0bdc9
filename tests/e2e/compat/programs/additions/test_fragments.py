"""Most blocks in the client guides of 0.1.1 are fragments, so these tests define the names that they use.

Only the store's path is replaced. The fragments in the guard and framework guides are abridged from the
examples and tests that other suites run.
"""

import sys
from contextlib import closing

import pytest

from docs.pages import blocks
from harness import REPOSITORY, wait_until
from harness.gateway import Gateway, MockUpstream

SDK = REPOSITORY / "sdk/typescript"
GATEWAY = """
[upstreams.billing]
url = "{url}"
[[upstreams.billing.routes]]
method = "POST"
path = "/orders/{{id}}/refunds"
resource = "orders/{{id}}"
action = "refund"
"""
PYTHON = """
{quickstart}
import httpx, requests
service, gateway = "{service}", "{gateway}"
body = dict(member="ann")
rotate = publish = build_docs = lambda lease: print("job\\n", end="")
with client.run("adapters") as run, run.lease("group/on-call") as lease, run.lease("orders/7"):
    exec({adapters!r})
{once}
assert deploy("T-118", "prod-eu", "1.4.2", "7") == deploy("T-118", "prod-eu", "1.4.2", "7")
{jobs}
print("watching")
{watch}
"""
TYPESCRIPT = """
{quickstart}
import {{ Failed, gatewayFetch, guardFetch }} from "ringfence";
const service = "{service}", gateway = "{gateway}", body = {{ member: "ann" }};
const build = async (options: {{ signal: AbortSignal }}) => options.signal.throwIfAborted();
const rotate = async () => console.log("job"), publish = rotate, buildDocs = rotate;
{{
  {using}
  await using order = await run.lease("orders/7");
  {adapters}
}}
{once}
await deploy({{ ticket: "T-118", env: "prod-eu", artifact: "1.4.2", version: "7" }});
{jobs}
console.log("watching");
{watch}
"""


def python_program(spawn, **urls):
    names = ["quickstart", "adapters", "once", "jobs", "watch"]
    fragments = dict(zip(names, blocks("guides/python.md", "python"), strict=True))
    return [sys.executable, "-uc"], PYTHON.format(**urls, **fragments)


def typescript_program(spawn, **urls):
    names = ["using", "adapters", "once", "jobs", "watch"]
    fragments = dict(zip(names, blocks("guides/typescript.md", "ts"), strict=True))
    [quickstart] = blocks("guides/typescript.md", "js")
    (SDK / "guide.ts").write_text(TYPESCRIPT.format(quickstart=quickstart, **urls, **fragments))
    options = ["--strict", "--skipLibCheck", "--module", "NodeNext", "--target", "ES2023", "--types", "node"]
    options += ["--lib", "ES2023,ESNext.Disposable"]
    compiler = spawn("node", "node_modules/typescript/bin/tsc", *options, "guide.ts", cwd=SDK)
    assert compiler.wait(300) == 0, compiler.stdout
    return ["node", "--input-type=module", "--eval"], (SDK / "guide.js").read_text()


@pytest.mark.parametrize("program", [python_program, typescript_program])
def test_client_guide(make_cluster, cleanup, spawn, tmp_path, program):
    cluster, service = make_cluster(1), cleanup.enter_context(closing(MockUpstream()))
    gateway = Gateway(tmp_path / "gateway", cluster, GATEWAY.format(url=service.url))
    cleanup.callback(gateway.kill)
    command, source = program(spawn, service=service.url, gateway=gateway.start().url)
    source = source.replace("/var/lib/agent/intents", str(tmp_path / "intents"))
    process = spawn(*command, source, env=cluster.cli_env(cluster.role("orchestrator").token), cwd=SDK)
    run = cluster.run()

    def printed_event():
        assert process.running, process.stderr
        run.call("DELETE", f"/v1/leases/{run.acquire('release/watched')['id']}")
        return process.stdout.partition("watching\n")[2]

    wait_until("the program prints a watch event", printed_event)
    assert process.stdout.startswith("fence ") and process.stdout.count("job\n") == 3
    member, refund, deploy = service.requests
    assert {"ringfence-grant", "idempotency-key"} <= member.headers.keys()
    assert (refund.path, refund.json()) == ("/orders/7/refunds", {"member": "ann"})
    assert "ringfence-grant" in deploy.headers and deploy.headers["if-match"] == '"7"'
