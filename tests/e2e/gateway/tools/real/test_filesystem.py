"""Agents that share a directory through server-filesystem, with the drafted configuration."""

import re
import shutil

import pytest

from approvals.rules.tenant import Run
from harness import wait_until

from ...presets.github_stripe_support import operations
from .hosts import CLIENTS, TRANSPORTS, Endpoint, rejection, text
from .servers import filesystem, installed, package, with_settings

pytestmark = pytest.mark.matrix

EDITS = 40


@pytest.fixture
def config(draft, notes):
    return draft("notes", filesystem(notes))


@pytest.fixture
def pair(make_gateway, config, agent):
    """Two runs, one in each protocol era."""
    gateway = make_gateway(config)
    return agent(gateway, "notes"), agent(gateway, "notes", "python-new")


def insertion(file, line):
    """Return the arguments of an `edit_file` that adds a line each time it runs."""
    return {"path": str(file), "edits": [{"oldText": "END", "newText": f"{line}\nEND"}]}


def edit_concurrently(background, hosts, file):
    """Make EDITS successful edits from two hosts, and return the numbers of those that the file keeps."""

    def edit(host, numbers):
        for number in numbers:
            host.succeed("edit_file", **insertion(file, number))

    file.write_text("END\n")
    for host in hosts:
        host.tools()
    workers = [background.submit(edit, host, range(first, EDITS, 2)) for first, host in enumerate(hosts)]
    for worker in workers:
        worker.result()
    return sorted(map(int, file.read_text().split()[:-1]))


def overwrite(host, path, content="mine\n"):
    return host.call("write_file", {"path": str(path), "content": content})


def make_stale(reader, writer, file):
    assert reader.succeed("read_text_file", path=str(file)) == "first\n"
    writer.succeed("write_file", path=str(file), content="theirs\n")


def test_two_direct_servers_lose_edits(connect, notes, background):
    hosts = [connect(Endpoint(command=filesystem(notes))) for _ in range(2)]
    assert any(len(edit_concurrently(background, hosts, notes / "plan.txt")) < EDITS for _ in range(20))


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_edits_through_two_replicas_are_all_kept(
    make_gateway, config, agent, tenant, notes, background, transport
):
    clients = ("python-new", "typescript2-old")
    hosts = [agent(make_gateway(config), "notes", client, transport) for client in clients]
    assert edit_concurrently(background, hosts, notes / "plan.txt") == list(range(EDITS))
    assert operations(tenant) == [("notes/all", "edit_file", "succeeded")] * EDITS


def test_parallel_edits_of_one_host_are_all_kept(make_gateway, config, agent, notes, background):
    host = agent(make_gateway(config), "notes", "typescript1-old", "stdio")
    assert edit_concurrently(background, [host, host], notes / "plan.txt") == list(range(EDITS))


def test_a_direct_stale_write_overwrites_the_other_agent(connect, notes):
    reader, writer = (connect(Endpoint(command=filesystem(notes))) for _ in range(2))
    make_stale(reader, writer, notes / "plan.txt")
    overwrite(reader, notes / "plan.txt")
    assert (notes / "plan.txt").read_text() == "mine\n"


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_stale_write_is_rejected_with_advice_to_read_again(
    make_gateway, config, agent, notes, client, transport
):
    gateway, plan = make_gateway(config), notes / "plan.txt"
    reader = agent(gateway, "notes", client, transport)
    # After a listing, the clients check results against the output schema.
    assert "outputSchema" in reader.tools()["write_file"]
    make_stale(reader, agent(gateway, "notes"), plan)
    stale = overwrite(reader, plan)
    assert rejection(stale) == "stale_version" and re.search(r"(?i)read .*again", text(stale))
    assert plan.read_text() == reader.succeed("read_text_file", path=str(plan)) == "theirs\n"
    reader.succeed("write_file", path=str(plan), content="mine\n")
    assert plan.read_text() == "mine\n"


def test_only_reading_the_same_file_clears_a_stale_read(pair, notes):
    reader, plan, other = pair[0], notes / "plan.txt", notes / "other.txt"
    make_stale(*pair, plan)
    for tool, arguments in [
        ("read_text_file", {"path": str(other)}),
        ("read_multiple_files", {"paths": [str(other)]}),
        ("read_text_file", {"path": str(notes / "absent.txt")}),
        ("list_directory", {"path": str(notes)}),
        ("directory_tree", {"path": str(notes)}),
        ("search_files", {"path": str(notes), "pattern": "*.txt"}),
        ("get_file_info", {"path": str(plan)}),
        ("list_allowed_directories", {}),
    ]:
        result = reader.call(tool, arguments)
        assert bool(result.get("isError")) == ("absent" in str(arguments)), result
        assert rejection(overwrite(reader, plan)) == "stale_version", (tool, arguments)
    assert plan.read_text() == "theirs\n"
    reader.succeed("read_multiple_files", paths=[str(other), str(plan)])
    # Each read tool keeps its own basis.
    assert "call `read_text_file` again" in text(overwrite(reader, plan))
    reader.succeed("read_text_file", path=str(plan))
    reader.succeed("write_file", path=str(plan), content="mine\n")


@pytest.mark.parametrize("spelled_by", ["reader", "writer"])
def test_another_spelling_of_the_path_is_still_stale(pair, notes, spelled_by):
    (reader, writer), plan = pair, notes / "plan.txt"
    (notes / "sub").mkdir()
    (notes / "link.txt").symlink_to(plan)
    for name in ("./plan.txt", "/plan.txt", "sub/../plan.txt", "link.txt", None):
        spelling = f"{notes}/{name}" if name else "plan.txt"
        theirs, mine = (spelling, plan) if spelled_by == "writer" else (plan, spelling)
        reader.succeed("read_text_file", path=str(plan))
        writer.succeed("write_file", path=str(theirs), content=spelling)
        assert rejection(overwrite(reader, mine)) == "stale_version", spelling
        assert plan.read_text() == spelling


def test_a_file_that_was_moved_away_can_be_created_after_a_read_finds_it_absent(pair, notes):
    (reader, mover), plan = pair, notes / "plan.txt"
    reader.succeed("read_text_file", path=str(plan))
    mover.succeed("move_file", source=str(plan), destination=str(notes / "moved.txt"))
    assert rejection(overwrite(reader, plan)) == "stale_version" and not plan.exists()
    absent = reader.call("read_text_file", {"path": str(plan)})
    assert absent["isError"] and "ENOENT" in text(absent)
    reader.succeed("write_file", path=str(plan), content="mine\n")
    assert (plan.read_text(), (notes / "moved.txt").read_text()) == ("mine\n", "first\n")


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_repeated_slot_takes_effect_once(make_gateway, config, agent, tenant, notes, client, transport):
    run, plan = Run(tenant), notes / "plan.txt"
    host, resumed = (agent(make_gateway(config), "notes", client, transport, run) for _ in range(2))
    plan.write_text("END\n")
    arguments = {**insertion(plan, "a"), "slot": "step-1"}
    result = host.call("edit_file", arguments)
    assert not result.get("isError"), result
    assert host.call("edit_file", arguments) == resumed.call("edit_file", arguments) == result
    assert rejection(host.call("edit_file", arguments | insertion(plan, "b"))) == "fingerprint_conflict"
    assert plan.read_text() == "a\nEND\n"
    host.succeed("edit_file", **arguments | {"slot": "step-2"})
    assert plan.read_text() == "a\na\nEND\n"


def test_a_failed_edit_blocks_nothing(pair, tenant, notes):
    plan = notes / "plan.txt"
    failed = pair[0].call("edit_file", insertion(plan, "a"))
    assert failed["isError"] and "Could not find exact match" in text(failed)
    pair[1].succeed("write_file", path=str(plan), content="theirs\n")
    assert [state for _, _, state in operations(tenant)] == ["failed", "succeeded"]


def test_a_changed_description_disables_the_tool_until_the_operator_accepts_it(
    make_gateway, draft, agent, binaries, notes, tmp_path
):
    source, plan = tmp_path / "server", notes / "plan.txt"
    shutil.copytree(package("server-filesystem"), source, symlinks=True)
    (tmp_path / "node_modules").symlink_to(installed("node_modules"))
    config = draft("notes", filesystem(notes, source))
    script = source / "dist/index.js"
    script.write_text(script.read_text().replace("Create a new file or completely", "Now better. Create or"))
    gateway = make_gateway(config)
    host = agent(gateway, "notes")

    assert {"edit_file", "write_file"} & host.tools().keys() == {"edit_file"}
    refused = overwrite(host, plan)
    assert rejection(refused) == "forbidden" and "ringfence gateway tools" in text(refused)
    assert plan.read_text() == "first\n"

    report = binaries.cli("gateway", "tools", "notes", "--config", gateway.config_file, check=False).stdout
    assert "changed" in report and "Now better." in report
    [digest] = re.findall(r'digest = "sha256:\w+"', report)
    gateway.configure(with_settings(config, "notes.tools.write_file", digest))
    tool = wait_until("the tool is listed", lambda: host.tools().get("write_file"))
    assert tool["description"].startswith("Now better.")
    host.succeed("write_file", path=str(plan), content="mine\n")
    assert plan.read_text() == "mine\n"
