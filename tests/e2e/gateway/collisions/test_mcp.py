"""Collisions of tool calls, with mcp-server-sqlite and the filesystem server."""

import re
from contextlib import ExitStack

import pytest

from .mcp_site import Site, call
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import RIVAL, succeeded

TITLE = "MCP"
INTRODUCTION = """
    The servers are `mcp-server-sqlite` and the official filesystem server, and the client is the Python SDK.
    The configuration is the draft of `gateway init --mcp`, with `kind = "read"` on SQLite's three read tools.
"""


class Agents:
    def __init__(self, site, upstream, case, cleanup, capture, is_confined):
        site.reset()
        fenced = site.confined if is_confined else site.fenced
        self.state = self.writes_sent = site.state
        self.agent = site.direct(upstream) if case.is_direct else fenced(upstream, "agent", cleanup, capture)
        if case.has_rival:
            self.rival = (
                fenced(upstream, RIVAL, cleanup, capture) if case == Case.RUN else site.direct(upstream)
            )

    def prepare(self, steps):
        self.has_read = any(step in READS for step in steps)
        succeeded(calls(self.agent, steps))

    def read_again(self, rejection):
        """A rejection names only tools that the run has used."""
        named = [step for step in READS if re.search(rf"\b{step[0]}\b", rejection)]
        assert named or not self.has_read, f"the rejection names no read tool: {rejection}"
        for step in named or [read()]:
            succeeded(call(self.agent, *step))


def calls(host, steps):
    """Return the result of the last call. The others must succeed."""
    for step in steps[:-1]:
        succeeded(call(host, *step))
    return call(host, *steps[-1])


def row(first, meanwhile, then, **results):
    """Each argument has a cell and its calls. A write also has a test of the state for its effect."""
    return Row(
        first[0],
        meanwhile[0],
        then[0],
        prepare=lambda agents: agents.prepare(first[1]),
        interfere=lambda agents: succeeded(calls(agents.rival, meanwhile[1])),
        write=lambda agents: calls(agents.agent, then[1]),
        survived=lambda agents: meanwhile[2](agents.state()),
        landed=lambda agents: then[2](agents.state()),
        **results,
    )


def select(account):
    return "read_query", {"query": f"SELECT balance FROM accounts WHERE id = {account}"}


def update(value):
    return "write_query", {"query": f"UPDATE accounts SET balance = {value} WHERE id = 1"}


def balance(*values):
    return lambda state: state["balance"] in values


def read(path="plan.txt"):
    return "read_text_file", {"path": path}


def write(content, path="plan.txt"):
    return "write_file", {"path": path, "content": content}


def edit(old, new):
    return "edit_file", {"path": "plan.txt", "edits": [{"oldText": old, "newText": new}]}


def stored(word):
    return lambda state: any(word in str(content) for content in state.values())


TABLES, COLUMNS = ("list_tables", {}), ("describe_table", {"table_name": "accounts"})
LIST = ("list_directory", {"path": "."})
MOVE = ("move_file", {"source": "plan.txt", "destination": "moved.txt"})
READS = [select(1), TABLES, COLUMNS, read()]
UNREAD = {"outside": NOT_PROTECTED, "note": "The agent has made no read that the gateway could repeat."}
COARSE = {
    "direct": SAFE,
    "note": "The gateway cannot tell what a call changes, so a change of what the agent has read, "
    "or any write by another run, requires a new read.",
}

READS_100 = ("Reads 100 with `read_query`", [select(1)])
WRITES_110 = ("Writes 110", [update(110)], balance(110, 115))
SQLITE_ROWS = [
    row(READS_100, WRITES_110, ("Writes 105", [update(105)], balance(105))),
    row(
        READS_100,
        WRITES_110,
        ("`list_tables`, and writes 105", [TABLES, update(105)], balance(105)),
        in_ci=[Case.RUN],
    ),
    row(
        ("`list_tables`, `describe_table`, and reads 100", [TABLES, COLUMNS, select(1)]),
        WRITES_110,
        ("`describe_table`, and writes 105", [COLUMNS, update(105)], balance(105)),
    ),
    row(
        READS_100,
        WRITES_110,
        ("Reads again, and adds 5", [select(1), update("balance + 5")], balance(105, 115)),
        direct=SAFE,
        note="The second read could be a tool's own, so it counts only after a rejection.",
    ),
    row(READS_100, WRITES_110, ("Adds 5 in SQL", [update("balance + 5")], balance(105, 115)), **COARSE),
    row(
        READS_100,
        WRITES_110,
        ("Queries another row, and writes 105", [select(2), update(105)], balance(105)),
    ),
]

READS_FILE = ("`read_text_file`", [read()])
EDITS_LINE = ("Reads the file, and edits a line", [read(), edit("first", "theirs")], stored("theirs"))
OVERWRITES = ("`write_file`", [write("mine")], stored("mine"))
FILESYSTEM_ROWS = [
    row(READS_FILE, EDITS_LINE, OVERWRITES),
    row(
        READS_FILE,
        EDITS_LINE,
        ("`list_directory`, and `write_file`", [LIST, write("mine")], stored("mine")),
    ),
    row(
        READS_FILE,
        EDITS_LINE,
        ("Reads another file, and `write_file`", [read("other.txt"), write("mine")], stored("mine")),
    ),
    row(("Writes a draft", [write("first draft")]), EDITS_LINE, OVERWRITES, **UNREAD),
    row(
        READS_FILE,
        EDITS_LINE,
        ("`edit_file` of that line", [edit("first", "mine")], stored("mine")),
        redo=lambda agents: call(agents.agent, *edit("theirs", "mine")),
        direct=REJECTED,
    ),
    row(
        READS_FILE,
        EDITS_LINE,
        ("`edit_file` of another line", [edit("second", "mine")], stored("mine")),
        **COARSE,
    ),
    row(READS_FILE, EDITS_LINE, ("`move_file`", [MOVE], lambda state: "moved.txt" in state), **COARSE),
    row(
        READS_FILE,
        ("Writes another file", [write("theirs", "other.txt")], stored("theirs")),
        OVERWRITES,
        outside=SAFE,
        **COARSE,
    ),
]
ROWS = SQLITE_ROWS + FILESYSTEM_ROWS


@pytest.fixture(scope="module")
def site(tmp_path_factory, cluster):
    with ExitStack() as cleanup:
        yield Site(tmp_path_factory.mktemp("mcp"), cluster, cleanup)


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, site, cleanup, request, capture, check_recorded):
    is_confined = bool(request.node.get_closest_marker("confined"))
    check_recorded(
        row, case, Agents(site, "db" if row in SQLITE_ROWS else "notes", case, cleanup, capture, is_confined)
    )


@pytest.mark.matrix
def test_a_draft_without_a_read_tool_gets_a_warning(site, binaries, tmp_path):
    def checked(config):
        (tmp_path / "gateway.toml").write_text(config)
        finished = binaries.cli("gateway", "check", "--config", tmp_path / "gateway.toml")
        return finished.stdout + finished.stderr

    warning = re.compile(r'(?i)warning.*kind = "read"')
    assert warning.search(site.drafts["db"].stderr + site.drafts["db"].stdout)
    assert not warning.search(site.drafts["notes"].stderr + site.drafts["notes"].stdout)
    assert warning.search(checked(site.drafts["db"].stdout))
    assert not warning.search(checked(site.config))
