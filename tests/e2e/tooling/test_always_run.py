"""Each guarantee and each adapter has a case in `always_run.toml`, which no marker or filter leaves out."""

import json
import re
import subprocess
import sys
import tomllib

import pytest

from harness import REPOSITORY
from harness.scheduling import ROOT
from harness.selection import UNMATCHED, always_runs

TABLE = tomllib.loads((REPOSITORY / ROOT / "always_run.toml").read_text())
ADAPTERS = {name: case for kind in TABLE["adapters"].values() for name, case in kind.items()}
CASES = {*TABLE["guarantees"].values(), *TABLE["races"].values(), *ADAPTERS.values()}

NOT_ADAPTERS = {
    # Libraries that the Python SDK uses itself, or that belong to a listed framework.
    *("agents", "anyio", "asgiref", "cryptography", "langchain_core", "pydantic", "pydantic_core", "pytest"),
    *("httptools", "httpx_sse", "rfc8785", "ringfence", "typing_extensions", "werkzeug"),
    # Modules of the TypeScript SDK.
    *(".", "guard", "package.json", "testing"),
    # Features of the Rust guard.
    *("cluster", "cluster-no-provider", "default", "planted", "tracing"),
}
IMPORT = re.compile(r"(?m)^ *(?:import (\w+)[\w.]*(?:$| as |  #)|from (\w+)[\w.]* import )")


def read(path: str) -> str:
    return (REPOSITORY / path).read_text()


def adapters_in_sources() -> set[str]:
    sdk = REPOSITORY / "sdk/python/src/ringfence"
    imports = {"".join(names) for file in sdk.rglob("*.py") for names in IMPORT.findall(file.read_text())}
    modules = [*sdk.glob("*/[!_]*.py"), *REPOSITORY.glob("sdk/typescript/src/guard/*/prisma.ts")]
    package = json.loads(read("sdk/typescript/package.json"))
    return {
        *(imports - sys.stdlib_module_names),
        *(module.stem for module in modules if not module.parent.name.startswith("_")),
        *(name.removeprefix("./") for name in package["exports"] | package["peerDependencies"]),
        *tomllib.loads(read("crates/guard/Cargo.toml"))["features"],
        *(routes.parent.name for routes in REPOSITORY.glob("crates/gateway/src/protocols/*/routes.toml")),
    } - NOT_ADAPTERS


def collect_unmarked(cases: set[str]) -> set[str]:
    files = {case.partition("::")[0] for case in cases}
    options = ["--collect-only", "-q", "-m", "not (matrix or long or skip or xfail)"]
    command = [sys.executable, "-m", "pytest", *options, *sorted(files)]
    result = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert result.returncode in (0, pytest.ExitCode.NO_TESTS_COLLECTED), result.stdout + result.stderr
    return set(result.stdout.splitlines())


def runs_in_rust(case: str) -> bool:
    path, _, name = case.partition("::")
    if path.endswith(".txt"):
        return f"== {name}" in read(path).splitlines()

    attributes = re.search(rf"((?:#\[.*\n)+)(?:async )?fn {name}\(", read(path))
    if not attributes or "test" not in attributes[1] or "ignore" in attributes[1]:
        return False

    module = re.sub(r"^.*?(?:src|tests/\w+)/|(?:/mod|/main)?\.rs$", "", path).replace("/", "::")
    excluded = tomllib.loads(read(".config/nextest.toml"))["profile"]["default"]["default-filter"]
    return not any(re.search(each, f"{module}::{name}") for each in re.findall(r"test\(/(.+?)/\)", excluded))


def runs_in_node(case: str) -> bool:
    """An imported suite also runs, because ESLint rejects an unused import."""
    path, _, name = case.partition("::")
    module = path.removeprefix("sdk/typescript/test/guard/")
    is_imported = f' from "./{module}";' in read("sdk/typescript/test/guard/guard.test.js")
    return is_imported and any(f"test({quote}{name}{quote}, async" in read(path) for quote in '"`')


def test_each_adapter_has_an_entry() -> None:
    found = adapters_in_sources()
    assert found >= {"celery", "hono", "openai", "prisma", "s3", "sqlx"}
    assert found - ADAPTERS.keys() == set(), "add a case to always_run.toml"


def test_each_guarantee_has_an_entry() -> None:
    tables = re.findall(r"\| Guarantee \|.*\n.*\n((?:\|.*\n)+)", read("docs/reference/guarantees.md"))
    rows, keys = [row.split("|")[1] for row in "".join(tables).splitlines()], TABLE["guarantees"]
    assert [row for row in rows if not any(key in row for key in keys)] == [], "add a case to always_run.toml"
    assert [key for key in keys if not any(key in row for row in rows)] == []


def test_each_end_to_end_case_always_runs(request: pytest.FixtureRequest) -> None:
    missing = {ROOT + case for case in CASES if ".py::" in case}
    missing -= {item.nodeid for item in request.session.items if always_runs(item)}
    # A full run has already collected every case.
    if missing:
        missing -= collect_unmarked(missing)
    assert not missing, f"unmark these cases, or name others in always_run.toml: {sorted(missing)}"


def test_each_typescript_case_always_runs() -> None:
    assert [case for case in CASES if ".js::" in case and not runs_in_node(case)] == []
    assert not runs_in_node("sdk/typescript/test/guard/suites/keys.js::missing")


def test_each_rust_case_always_runs() -> None:
    assert [case for case in CASES if not re.search(r"\.(py|js)::", case) and not runs_in_rust(case)] == []


def test_a_missing_or_long_rust_case_is_noticed() -> None:
    long = "tests/processes/cluster/scale.rs"
    name = re.findall(r"test.*\]\n(?:async )?fn (\w+)", read(long))[0]
    assert not runs_in_rust(f"{long}::{name}")
    assert not runs_in_rust("src/raft/simulation/mod.rs::missing")
    assert not runs_in_rust("tests/scenarios/transparent/leases.txt::missing")


def test_each_matrix_except_keeps_a_case(pytestconfig: pytest.Config) -> None:
    assert pytestconfig.stash[UNMATCHED] == set()
