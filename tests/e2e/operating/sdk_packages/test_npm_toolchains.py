"""The npm tarball works under Jest, on Bun, in bundles, in LangGraph, and with each module setting of tsc."""

import json
import shutil
from pathlib import Path

import pytest

from docs.pages import blocks

from .commands import run
from .npm import ENTRY_POINTS, OFFLINE, PEERS, create_project, install, pinned

pytestmark = pytest.mark.long

CONSUMER = Path(__file__).with_name("npm_consumer")
TYPES = pinned("typescript", "@typescript/native", "@types/node", "@types/express", "@types/pg")
IMPORTS = "".join(f'import * as entry{n} from "{entry}";\n' for n, entry in enumerate(ENTRY_POINTS))
ENTRIES = f"[{', '.join(f'entry{n}' for n in range(len(ENTRY_POINTS)))}]"
TYPED = f"""{IMPORTS}import {{ Client }} from "ringfence";
export const entries = {ENTRIES};
export async function typed(client: Client): Promise<Date> {{
  // @ts-expect-error This fails to compile only if the types were found.
  await client.run(1);
  return client.once({{ resource: "a", action: "b", slot: "c" }}, () => new Date())();
}}
"""


@pytest.fixture
def project(source, tmp_path):
    create_project(source, tmp_path / "project")
    shutil.copy(CONSUMER / "scenario.cjs", tmp_path / "project")
    return tmp_path / "project"


@pytest.fixture
def env(make_cluster, binaries, postgres, tmp_path):
    """The environment of scenario.cjs."""
    certs = tmp_path / "certs"
    binaries.cli("cluster", "certs", "--dir", certs, "--name", "ringfence", "--node", "1=127.0.0.1")
    ca, cert, key = (str(certs / name) for name in ("ca.pem", "node-1.pem", "node-1-key.pem"))
    tls = {"api_cert_file": cert, "api_key_file": key, "client_ca_file": ca, "require_client_cert": True}
    cluster = make_cluster(1, config={f"tls.{name}": value for name, value in tls.items()}, start=False)
    dsn = dict(part.split("=") for part in postgres.create_database().split())
    settings = {
        "url": cluster.nodes[0].start("--bootstrap").url.replace("http", "https"),
        "token": cluster.operator.token,
        "caFile": ca,
        "certFile": cert,
        "keyFile": key,
        "database": {"host": dsn["host"], "user": dsn["user"], "database": dsn["dbname"]},
    }
    (tmp_path / "home").mkdir()
    return {**OFFLINE, "HOME": str(tmp_path / "home"), "SCENARIO": json.dumps(settings)}


def test_jest(project, env):
    install(project, "jest@30", "ts-jest@29", "@types/jest@30", *TYPES, *pinned(*PEERS))
    (project / "plain.test.js").write_text(
        f'test.each({json.dumps(ENTRY_POINTS)})("%s", (entry) => expect(require(entry)).not.toEqual({{}}));\n'
        'test("scenario", require("./scenario.cjs"), 240_000);\n'
    )
    jest = ["node_modules/.bin/jest", "--runInBand", "--no-watchman", "--cacheDirectory", project / "cache"]
    run(*jest, "plain.test.js", cwd=project, **env)

    (project / "typed.test.ts").write_text(
        '/// <reference types="jest" />\n'
        f'{TYPED}test("loads", () => {{ for (const entry of entries) expect(entry).not.toEqual({{}}); }});\n'
    )
    run(*jest, "--preset", "ts-jest", "typed.test.ts", cwd=project, **env)


def test_bun(project, env):
    install(project, "bun@1", *pinned(*PEERS))
    (project / "main.ts").write_text(
        f'{TYPED}import scenario from "./scenario.cjs";\n'
        'if (require("ringfence").LeaseLost !== entry0.LeaseLost) throw new Error("two copies");\n'
        'await scenario();\nconsole.log("done");\n'
    )
    # The process must also exit by itself.
    assert (
        run("timeout", 240, "node_modules/.bin/bun", "--no-install", "main.ts", cwd=project, **env)
        == "done\n"
    )


def test_a_langgraph_interrupt_keeps_the_slot(project, cluster_dir):
    install(project, "@langchain/langgraph@1", "@langchain/core@1", "zod@4")
    shutil.copy(CONSUMER / "graph.mjs", project)
    env = {**OFFLINE, "HOME": str(project), "LANGSMITH_TRACING": "false", "LANGCHAIN_TRACING_V2": "false"}
    assert run("node", "graph.mjs", cwd=project, RINGFENCE_DIR=cluster_dir, **env) == "refund?\nyes\nyes\n"


def test_type_declarations(project):
    install(project, "@arethetypeswrong/cli@0.18", *TYPES, *pinned(*PEERS))
    [tarball] = project.glob("*.tgz")
    run("node_modules/.bin/attw", "--no-definitely-typed", tarball, cwd=project, **OFFLINE)
    for name in ("main.ts", "main.mts"):
        (project / name).write_text(TYPED)
    # Without skipLibCheck, so that an error in the package's own declarations fails.
    common = ["--strict", "--target", "es2020", "--types", "node"]
    for (compiler, *own), module, resolution, files in [
        (["tsc"], "nodenext", "nodenext", ["main.ts", "main.mts"]),
        # TypeScript 7 no longer has this resolution.
        (["tsc6", "--ignoreDeprecations", "6.0"], "commonjs", "node10", ["main.ts"]),
        (["tsc"], "esnext", "bundler", ["main.mts"]),
    ]:
        options = ["--module", module, "--moduleResolution", resolution, "--outDir", resolution]
        run(f"node_modules/.bin/{compiler}", *own, *common, *options, *files, cwd=project)
        for file in files:
            run("node", f"{resolution}/{file.replace('ts', 'js')}", cwd=project)


@pytest.mark.parametrize("bundle", ["out/main.cjs", "out/main.mjs"])
def test_bundle(project, env, bundle):
    install(project, "esbuild@0.28", *pinned(*PEERS))
    (project / "main.ts").write_text(
        f'{IMPORTS}import scenario from "./scenario.cjs";\n'
        f"scenario().then(() => console.log({ENTRIES}.filter(Boolean).length));\n"
    )
    [command] = [block for block in blocks("reference/clients.md", "sh") if bundle in block]
    run("sh", "-ec", command, cwd=project, **env)
    shutil.rmtree(project / "node_modules")
    assert run("node", bundle, cwd=project, **env) == f"{len(ENTRY_POINTS)}\n"
