"""The Rust sources follow the module conventions and boundaries in ARCHITECTURE.md."""

import re
import subprocess
import tomllib
from collections import defaultdict
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

import pytest

from docs.sources import files
from harness import REPOSITORY

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bb?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL
)
# rustfmt aligns a module's closing brace with its attribute.
TEST_ITEM = re.compile(r"(?ms)^( *)#\[cfg\(test\)\]\s+(?:pub\S* )?(?:use [^;]+;|mod \w+ \{\n.*?^\1\})")


def code(file):
    return COMMENT_OR_LITERAL.sub("", file.read_text(encoding="utf-8"))


def paths(source):
    """Return every qualified path, with `a::{b, c}` expanded to `a::b` and `a::c`."""

    def expand(group):
        return ", ".join(group[1] + item.strip() for item in group[2].split(",") if item.strip())

    expanded = True
    while expanded:
        source, expanded = re.subn(r"\b((?:\w+::)+)\{([^{}]*)\}", expand, source)
    return [path.split("::") for path in re.findall(r"\b(?:\w+::)+[\w*]+", source)]


# Each concept has layers. `State` imports the tables, and the transitions import `State`.
CONCEPTS = ("lease", "access", "operation", "job", "gateway", "freeze")
LAYERS = {f"{concept}/{layer}" for concept in CONCEPTS for layer in ("state", "command")}
LAYERS |= {"lease/lessor", "operation/approval", "operation/policy", "upgrade/features", "upgrade/level"}


def imports(root, layers=()):
    """Map each top-level module to the others that its non-test code names, with one such file for each.

    A child that is named in `layers` counts as a module of its own, such as `job/state`.
    """

    def unit(path):
        return child if (child := "/".join(path[:2])) in layers else path[0]

    modules = {entry.stem: [entry.stem] for entry in root.iterdir()}
    reexports = paths(re.sub(r"crate::|\w+ as ", "", code(root / "lib.rs")))
    crates = {alias: [alias] for alias in re.findall(r"use \w+ as (\w+);", code(root / "lib.rs"))}
    owners = {path[-1]: path for path in reexports} | crates | modules
    graph = defaultdict(dict)
    for file in root.rglob("*.rs"):
        module = [part for part in file.relative_to(root).with_suffix("").parts if part != "mod"]
        if "tests" in module or module[0] in ("lib", "bin"):
            continue
        for path in paths(TEST_ITEM.sub("", code(file))):
            if path[0] not in ("crate", "super") and "/".join([*module, path[0]]) not in layers:
                continue
            start = [] if path[0] == "crate" else module[: max(0, len(module) - path.count("super"))]
            name, *rest = start + [part for part in path if part not in ("crate", "super")]
            assert name in owners, f"{file}: cannot resolve {'::'.join(path)}"
            if (imported := unit(owners[name] + rest)) != unit(module):
                graph[unit(module)][imported] = str(file.relative_to(root))
    return graph


def test_no_path_attributes():
    attribute = re.compile(r"#\[(?:cfg_attr\([^\]]*,\s*)?path\s*=")
    assert [file for file in files(".rs") if attribute.search(code(file))] == []


def test_module_directories_use_mod_rs():
    assert [file for file in files(".rs") if any(file.with_suffix("").rglob("*.rs"))] == []


@pytest.mark.parametrize(
    ("crate", "layers", "module", "imported"),
    [
        ("core", LAYERS, "lease", "lease/lessor"),
        ("gateway", (), "write", "upstream"),
        ("guard", (), "guard", "admission"),
        ("client", (), "job", "hold"),
        ("cli", (), "agents", "shared"),
    ],
)
def test_imports_are_acyclic(crate, layers, module, imported):
    graph = imports(REPOSITORY / "crates" / crate / "src", layers)
    assert imported in graph[module]
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        cycle = error.args[1]
        pytest.fail("; ".join(f"{graph[b][a]} imports {a}" for a, b in pairwise(cycle)))


CORE = REPOSITORY / "crates/core/src"


@pytest.mark.parametrize(
    ("directory", "importer", "imported"),
    [
        ("crates/core/src", "lease/lessor/queue", "lease/lessor"),
        ("crates/guard/src", "http/layer", "http/route"),
        ("crates/client/src", "job/step", "job/held"),
        ("crates/cli/src", "shared/report", "shared/failure"),
        ("src/cli", "cli/up/nodes", "cli/up/layout"),
    ],
)
def test_the_files_of_a_folder_are_acyclic(directory, importer, imported):
    root = REPOSITORY / directory

    def module_of(file):
        parts = file.relative_to(REPOSITORY).with_suffix("").parts
        return tuple(part for part in parts[parts.index("src") + 1 :] if part not in ("mod", "lib"))

    modules = {module_of(file): file for file in root.rglob("*.rs") if "tests" not in module_of(file)}
    graph = defaultdict(set)
    for module, file in modules.items():
        for path in paths(TEST_ITEM.sub("", re.sub(r"pub\(in [^)]*\)", "", code(file)))):
            start = () if path[0] == "crate" else module[: len(module) - path.count("super")]
            named = start + tuple(part for part in path if part not in ("crate", "super", "self"))
            while named and named not in modules:
                named = named[:-1]
            if named in modules and named != module and modules[named].parent == file.parent:
                graph["/".join(module)].add("/".join(named))

    assert imported in graph[importer]
    TopologicalSorter(graph).prepare()


def test_the_lessor_imports_no_feature_that_is_built_on_leases():
    # Without `state`, it also cannot call a method that another module has added to `State`.
    shared = {"capacity", "collections", "limits", "outcome", "stored", "time"}
    assert imports(CORE, LAYERS)["lease/lessor"].keys() == {*shared, "lease/command"}


def test_the_lessor_names_no_feature_that_is_built_on_leases():
    # `outcome` and `time` have the types of all features, so the imports alone do not show this.
    feature = re.compile(r"(?i)job|assignment|approv|polic|gateway|ticket|settle")
    sources = list((CORE / "lease/lessor").rglob("*.rs"))
    assert sources
    assert [file for file in sources if feature.search(code(file))] == []


GATEWAY = REPOSITORY / "crates/gateway/src"
PROTOCOLS = {routes.parent.name for routes in GATEWAY.glob("protocols/*/routes.toml")}


def named_protocols(source):
    """Return the protocols whose name is a word of an identifier, or a whole string, outside tests."""
    source = COMMENT_OR_LITERAL.sub(lambda it: it[0] if it[0].strip('"') in PROTOCOLS else "", source)
    words = re.findall(r"[A-Z]?[a-z\d]+|[A-Z][A-Z\d]*(?![a-z])", TEST_ITEM.sub("", source))
    return PROTOCOLS & {word.lower() for word in words}


def test_shared_gateway_code_names_no_protocol():
    found = {
        str(file.relative_to(GATEWAY)): names
        for file in GATEWAY.rglob("*.rs")
        if not {"protocols", "tests", "tests.rs"} & set(file.relative_to(GATEWAY).parts)
        and (names := named_protocols(file.read_text(encoding="utf-8")))
    }
    # Signature Version 4 has its own rules for that signing name, with or without the preset.
    assert found == {"upstream/auth/aws.rs": {"s3"}}
    assert [module for module, imported in imports(GATEWAY).items() if "protocols" in imported] == []


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("preset == Preset::Stripe", {"stripe"}),
        ('preset.name() == "git"', {"git"}),
        ("fn is_s3() { GITHUB_URL }", {"s3", "github"}),
        ('digit("a git ref") // as in Stripe', set()),
    ],
)
def test_names_of_protocols_are_detected(source, expected):
    assert named_protocols(source) == expected


def dependencies(*selection):
    """Return a line for each package that `cargo build` compiles, with its features."""
    command = ["cargo", "tree", "--locked", "--edges=normal", "--prefix=none", "--format={p} {f}", *selection]
    return subprocess.run(command, cwd=REPOSITORY, check=True, capture_output=True, text=True).stdout


def test_a_plain_build_has_no_test_clock_and_no_injected_bugs():
    assert re.findall(r"(?m)^.*(?:test-util|planted).*", dependencies()) == []
    assert "planted" in dependencies("--all-features")


def test_each_crate_with_a_debug_assertion_enables_them():
    overrides = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["profile"]["dev"]["package"]
    enabled = {name for name, settings in overrides.items() if settings.get("debug-assertions")}
    users = [file.relative_to(REPOSITORY).parts for file in files(".rs") if "debug_assert" in code(file)]
    assert users
    assert {f"ringfence-{parts[1]}" if parts[0] == "crates" else "ringfence" for parts in users} <= enabled


def test_replicated_code_cannot_reach_the_wording_of_a_message():
    assert "ringfence-messages" in dependencies()
    assert "ringfence-messages" not in dependencies("--package=ringfence-core")
    wording = re.compile(r"\b(?:ringfence_messages|Problem|conflict_detail)\b")
    for directory in ("crates/core/src", "src/audit/record"):
        assert [file for file in (REPOSITORY / directory).rglob("*.rs") if wording.search(code(file))] == []


def test_the_node_imports_neither_the_gateway_nor_the_commands():
    source, imported = REPOSITORY / "src", re.compile(r"\bringfence_(?:cli|gateway)\b")
    users = {
        file.relative_to(source).parts[0] for file in source.rglob("*.rs") if imported.search(code(file))
    }
    assert users == {"cli", "scenarios"}


def test_audit_imports_neither_raft_nor_http():
    imported = imports(REPOSITORY / "src")["audit"]
    assert "storage" in imported
    assert not imported.keys() & {"raft", "http"}, imported


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("use crate::{a::{X, Y}, b::{self, Z}};", {"b"}),
        ("use crate::Exported;", {"b"}),
        ("fn f() { super::b::g() }", {"b"}),
        ("/// See [`crate::b`].", set()),
        ("#[cfg(test)]\nmod tests {\n    use crate::b;\n}", set()),
        ("#[cfg(test)]\nmod tests;\nuse crate::b;", {"b"}),
    ],
)
def test_imports_are_detected(tmp_path, source, expected):
    for name, text in {"lib.rs": "pub use b::Exported;", "a.rs": source, "b.rs": ""}.items():
        (tmp_path / name).write_text(text)
    assert imports(tmp_path)["a"].keys() == expected
