"""The tests in this directory reach the schema through `api/`, as the guard libraries do."""

import ast
import re
from pathlib import Path

import pytest

from lib.migration import schema_files

# `api/` calls these for a guard, or has replaced them.
BEHIND_API = {
    name
    for file in schema_files()
    if file.parent.name in ("write", "upgrade")
    for name in re.findall(r"(?m)^CREATE FUNCTION ringfence\.(\w+)", file.read_text())
} | {"read_position", "direct_read", "note_failed_approval", "learn", "retire_before", "compact_all"}
# These helpers of `guard.sql` call such functions.
HELPERS = {"judge", "enter", "by_judge", "by_enter", "COMPLETE", "observe", "announce", "revoke", "repeated"}
# Neither belongs to a request. One is an operator's command, and one lets a first write take the fast path.
SETUP = {"reseed", "stamp_tables"}

EXEMPT = {
    "released.py": "has the calls of an earlier release",
    "test_entry_points.py": "has examples of what it rejects",
    "test_large_upgrade.py": "has agents of an earlier release",
    "test_ported_guards.py": "tests the functions for guards in other languages",
    "test_released_rust_calls.py": "tests the functions for the previous release",
    "test_same_interleavings.py": "compares schemas",
    "test_same_verdicts.py": "compares schemas",
}
# These modules choose a release's calls for a schema that has no `api/`.
FOR_OLD_SCHEMAS = {
    "support.py": {"released"},
    "shop.py": {"released"},
    "test_schema_changes.py": {"by_enter"},
}


def other_entry_points(source):
    found = set(re.findall(r"""(?:\bringfence\.|\bcall\([\w.]+, ")(\w+)""", source)) & BEHIND_API - SETUP
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom):
            module, names = node.module or "", {alias.name for alias in node.names}
            found |= names & HELPERS if module.startswith("guard.sql") else {module, *names} & {"released"}
    return found


def test_modules_enter_through_the_api():
    sources = {file.name: file.read_text() for file in Path(__file__).parent.glob("*.py")}
    found = {name: other_entry_points(source) for name, source in sources.items() if name not in EXEMPT}
    assert {name: each for name, each in found.items() if each} == FOR_OLD_SCHEMAS
    assert EXEMPT.keys() <= sources.keys()


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('run("SELECT ringfence.conclude(%s), ringfence.finish_write(%s)")', {"conclude"}),
        ('call(self.database, "settle", attempt=attempt)', {"settle"}),
        ("from guard.sql.support import judge, value", {"judge"}),
        ("from . import calls, released", {"released"}),
        ("from .released import Write", {"released"}),
        ("from .support import observe", set()),
    ],
    ids=["statement", "call", "helper", "module", "class", "own helper"],
)
def test_other_entry_points_are_found(source, expected):
    assert other_entry_points(source) == expected
