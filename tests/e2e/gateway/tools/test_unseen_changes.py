"""Which reads a write tool builds on, and which calls count as a change."""

import pytest

from .hosts import OK, TOOL_ERROR, code, text
from .support import raises, returns, tool, tool_table

STALE = "stale_version"
REJECT = 'unseen_changes = "reject"'


@pytest.fixture
def start(make_site, make_mock):
    """Start a site whose resources have two read tools, `read` and `describe`."""

    def start(options=REJECT, **tools):
        mock = make_mock(tools=[tool(name) for name in ("read", "describe", "write", "book")])
        describe = tool_table("notes", "describe", "notes/{/path}", 'kind = "read"')
        site = make_site(mock, options, more=describe, **tools)
        return site, site.raw(), site.raw()

    return start


def calls(host, *tools):
    return [code(host.call(name, path="a")) for name in tools]


def test_a_rejection_names_each_read_tool_that_must_be_repeated(start):
    _, host, other = start()
    assert calls(host, "describe", "read") + calls(other, "write") + calls(host, "read") == [OK] * 4
    rejection = host.call("write", path="a")
    assert code(rejection) == STALE and "describe" in text(rejection)
    assert calls(host, "describe", "write") == [OK, OK]


def test_only_the_tools_in_reads_count_for_a_write(start):
    _, host, other = start(write='reads = ["read"]')
    assert calls(host, "describe", "read") + calls(other, "write") == [OK] * 3
    assert calls(host, "read", "book", "write") == [OK, STALE, OK]
    assert calls(other, "read", "write") == [OK, OK]
    assert calls(host, "describe", "write", "read", "write") == [OK, STALE, OK, OK]


@pytest.mark.parametrize("name", ["absent", "book"])
def test_reads_must_name_read_tools(make_mock, binaries, tmp_path, name):
    file = tmp_path / "gateway.toml"
    file.write_text('listen = "127.0.0.1:0"\n' + make_mock().table(write=f'reads = ["{name}"]'))
    finished = binaries.cli("gateway", "check", "--config", file, check=False)
    assert finished.returncode != 0 and "reads" in finished.stderr and name in finished.stderr


def test_by_default_only_the_newest_read_rejects_a_write(start):
    site, host, other = start("")
    assert calls(host, "read") + calls(other, "write") == [OK, OK]
    assert calls(host, "write", "describe", "write") == [STALE, OK, OK]
    assert site.operations()[-1]["check"]["unseen_change"]


@pytest.mark.parametrize(
    ("step", "theirs", "mine"),
    [(returns("half done", isError=True), TOOL_ERROR, STALE), (raises(-32602), -32602, OK)],
    ids=["error result", "invalid arguments"],
)
def test_a_failed_write_is_a_change_if_the_tool_ran(start, step, theirs, mine):
    site, host, other = start()
    assert calls(host, "read") == [OK]
    site.server.script(step)
    assert (calls(other, "write"), site.states()) == ([theirs], ["failed"])
    assert calls(host, "write", "read", "write") == [mine, OK, OK]


def test_a_run_can_correct_its_own_failed_write_without_reading_again(start):
    site, host, _ = start()
    assert calls(host, "describe", "read") == [OK, OK]
    site.server.script(returns("no match", isError=True))
    assert calls(host, "write", "write", "write") == [TOOL_ERROR, OK, OK]
