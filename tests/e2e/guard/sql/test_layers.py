"""The schema's directories depend on each other in one direction, and one file owns the settings."""

import re

from lib.migration import GUARD, LAYERS, schema_files

SOURCES = {f"{path.parent.name}/{path.name}": path.read_text() for path in schema_files()}
DEFINITION = re.compile(r"^CREATE (?:UNLOGGED )?(?:FUNCTION|TABLE|TYPE) ringfence\.(\w+)", re.MULTILINE)
COMMENT_OR_STRING = re.compile(r"--.*|'(?:[^']|'')*'")


def upward_references(sources):
    layer_of = {
        name: LAYERS.index(file.split("/")[0])
        for file, text in sources.items()
        for name in DEFINITION.findall(text)
    }
    return sorted(
        (file, name)
        for file, text in sources.items()
        for name in set(re.findall(r"ringfence\.(\w+)", COMMENT_OR_STRING.sub("", text)))
        if layer_of.get(name, 0) > LAYERS.index(file.split("/")[0])
    )


def test_every_file_is_in_a_layer():
    assert {*GUARD.glob("schema/**/*.sql")} == {*schema_files(), GUARD / "schema/overview.sql"}


def test_a_layer_uses_only_itself_and_earlier_ones():
    assert upward_references(SOURCES) == []


def test_a_call_of_a_later_layer_is_found():
    injected = SOURCES | {"rows/new.sql": "PERFORM ringfence.settle(attempt); -- Not ringfence.judge()."}
    assert upward_references(injected) == [("rows/new.sql", "settle")]


def test_only_the_state_file_names_a_setting():
    """The exceptions cannot call a function: those for any role, and a column's default."""
    access = re.compile(r"(?<!DEFAULT coalesce\(nullif\()(current_setting|set_config)\('+ringfence\.")
    files = {file for file, text in SOURCES.items() if access.search(text)}
    assert files == {"base/state.sql", "base/writer_functions.sql"}


def test_the_state_file_describes_every_setting():
    used = set(re.findall(r"ringfence\.(?:set_)?state\('+(\w+)", "".join(SOURCES.values())))
    described = set(re.findall(r"\w+", SOURCES["base/state.sql"].partition("CREATE")[0]))
    assert len(used) > 20 and used - described == set()
