"""The three libraries reach the database only through `schema/api/`, and use all of it."""

import ast
import re

import pytest

from harness import REPOSITORY
from lib.migration import schema_files

from .support import migrations

LIBRARIES = {
    "python": ("sdk/python/src/ringfence/guard", "*.py"),
    "typescript": ("sdk/typescript/src", "*.ts"),
    "rust": ("crates/guard/src", "*.rs"),
}
# These run before the schema is up to date, so they cannot rely on its functions.
MIGRATION_RUNNERS = {
    "sdk/python/src/ringfence/guard/_database/migrations.py",
    "sdk/typescript/src/guard/database/migrate.ts",
    "crates/guard/src/store/postgres/migrate.rs",
}
# The owner's commands in docs/reference/guard-sql.md, which a library merely offers to its user.
COMMANDS = {"protect", "protect_schema", "unprotect", "exclude", "version", "next_version", "reseed"}
COMMANDS |= {"decide_cluster", "edits_of"}
# Rust's trait for stores has `fences_at`, with which tests compare the stores. No guard calls it.
FOR_TESTS = {"crates/guard/src/store/postgres/rows.rs": ["marks"]}

DEFINITION = re.compile(r"CREATE (?:OR REPLACE |UNLOGGED )?(?:FUNCTION|TABLE|TYPE|VIEW) ringfence\.(\w+)")
# A name from an earlier migration counts too, in case that has been dropped.
SCHEMA = set(DEFINITION.findall(migrations()))
# A library may keep its own settings under the same prefix, and set the two that are a service's input.
SETTINGS = set(re.findall(r"(?:state\('|current_setting\('ringfence\.)(\w+)", migrations())) - {
    "actor",
    "statements",
}
API = {
    name
    for file in schema_files()
    if file.parent.name == "api"
    for name in re.findall(r"(?m)^CREATE FUNCTION ringfence\.(\w+)", file.read_text())
}

NAME = re.compile(r"\bringfence\.(\w+)")
COMPUTED_NAME = re.compile(r"\b(?:SELECT|FROM|INTO|UPDATE|JOIN) ringfence\.[${%]")
SETTING = re.compile(
    r"(?i)(?:(?:current_setting|set_config)\('|\b(?:SET|SET LOCAL|SHOW|RESET) )ringfence\.(\w+)"
)
COMMENTS_AND_STRINGS = {
    ".ts": re.compile(r"""//[^\n]*|/\*.*?\*/|(`(?:\\.|[^`\\])*`|"(?:\\.|[^"\\\n])*")""", re.DOTALL),
    ".rs": re.compile(r"""//[^\n]*|'(?:\\.|[^'\\])'|(\br#".*?"#|"(?:\\.|[^"\\])*")""", re.DOTALL),
}
RUST_TESTS = re.compile(r"(?ms)^#\[cfg\(test\)\]\nmod \w+ \{\n.*?^\}")


def strings(source, suffix):
    """Return a program's string literals, without its documentation."""
    if suffix != ".py":
        return [found[1] or "" for found in COMMENTS_AND_STRINGS[suffix].finditer(RUST_TESTS.sub("", source))]

    nodes = list(ast.walk(ast.parse(source)))
    documentation = {node.value for node in nodes if isinstance(node, ast.Expr)}
    literals = [node for node in nodes if isinstance(node, ast.Constant) and node not in documentation]
    formats = [ast.unparse(node) for node in nodes if isinstance(node, ast.JoinedStr)]
    # The library's `call` takes the name of a function.
    calls = [
        node for node in nodes if isinstance(node, ast.Call) and re.search(r"\bcall$", ast.unparse(node.func))
    ]
    called = [
        part for node in calls for first in node.args[:1] for part in ast.walk(first) if part in literals
    ]
    return (
        [f"ringfence.{node.value}" for node in called]
        + formats
        + [node.value for node in literals if isinstance(node.value, str)]
    )


def names_in(source, suffix):
    text = "\n".join(strings(source, suffix))
    computed = {"a computed name"} if COMPUTED_NAME.search(text) else set()
    settings = {f"the setting {name}" for name in SETTING.findall(text) if name in SETTINGS}
    return set(NAME.findall(text)) & SCHEMA | computed | settings


def names_by_file(library):
    directory, pattern = LIBRARIES[library]
    files = (file.relative_to(REPOSITORY) for file in (REPOSITORY / directory).rglob(pattern))
    return {
        str(file): names_in((REPOSITORY / file).read_text(), file.suffix)
        for file in files
        if not {"tests", "tests.rs"} & set(file.parts)
    }


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_names_only_the_api(library):
    names = names_by_file(library)
    assert {"begin_write", "finish_write"} <= set().union(*names.values())

    others = {
        file: sorted(each - API - COMMANDS) for file, each in names.items() if file not in MIGRATION_RUNNERS
    }
    assert {file: each for file, each in others.items() if each and each != FOR_TESTS.get(file)} == {}


def test_every_function_of_the_api_has_a_caller():
    called = {name for library in LIBRARIES for names in names_by_file(library).values() for name in names}
    assert API - called - COMMANDS == set()


def test_the_exceptions_exist():
    assert COMMANDS <= SCHEMA and all((REPOSITORY / file).exists() for file in MIGRATION_RUNNERS)


@pytest.mark.parametrize(
    ("suffix", "source", "expected"),
    [
        (".py", 'def f():\n """Like ringfence.judge."""\n run("SELECT ringfence.see(%s)")', {"see"}),
        (".py", 'run(f"SELECT ringfence.{name}()")  # ringfence.judge', {"a computed name"}),
        (".py", 'await db.call("settle", attempt="judge")', {"settle"}),
        (".py", 'getLogger("ringfence.guard")', set()),
        (".ts", "// ringfence.judge\nquery(`SELECT 1\n FROM ringfence.outbox`);", {"outbox"}),
        (".ts", "query(\"SELECT current_setting('ringfence.depth')\");", {"the setting depth"}),
        (".rs", '/// `ringfence.judge`\nf(\'"\', "SET LOCAL ringfence.begun = on")', {"the setting begun"}),
        (".rs", '#[cfg(test)]\nmod tests {\n    const A: &str = "TABLE ringfence.marks";\n}', set()),
    ],
)
def test_names_are_detected(suffix, source, expected):
    assert names_in(source, suffix) == expected
