"""A person can find the run and read its plan during an incident."""

import json
import re

import pytest

from approvals.rules.tenant import Run
from harness import wait_until

from ..presets.exec_support import output
from .stores import COPY_LIMIT_BYTES


@pytest.mark.matrix
@pytest.mark.parametrize("count", [4, pytest.param(500, marks=pytest.mark.long)])
def test_a_long_plan_is_summarized_and_ends_with_the_lost_objects(make_site, store, count):
    site, names = make_site(store, unseen_changes="warn"), [f"n{number}" for number in range(count)]
    store.set(lost="x" * (COPY_LIMIT_BYTES + 1), **dict.fromkeys(names, "old\n" * 30))
    bad = site.ran(lost=None, **dict.fromkeys(names, "bad\n" * 30))
    assert "+old" in output(site.cli("run", "undo", bad, "--scope", "docs/team/n0"))

    for code, options in enumerate(([], ["--apply"])):
        printed = output(site.cli("run", "undo", bad, *options), code)
        lines = printed.splitlines()
        assert len(lines) < 50 and f"restore: {count}" in printed
        assert lines[-2].startswith("cannot be undone docs/team/lost: ")
    assert set(store.values(*names)) == {"old\n" * 30}


def test_the_printed_command_shows_a_copy_only_to_a_reader_of_the_object(site, store, tenant):
    store.set(a="old\x1b\n\n")
    bad = site.ran(a="bad", created="bad")
    store.set(a="theirs", created="theirs")

    command = re.search("run: ringfence (.+ --print-copy .+)", output(site.cli("run", "undo", bad)))[
        1
    ].split()
    assert output(site.cli(*command)) == "old\x1b\n\n"
    for refused in (
        site.cli(*command, "--token", Run(tenant, allow=["docs/team/other"]).api.token),
        site.cli(*command[:-1], "docs/team/created"),
    ):
        assert refused.wait() and not refused.stdout


@pytest.mark.matrix
def test_a_missing_record_has_its_one_cause(make_site, store):
    site = make_site(store, records=False)
    with site.run() as bad:
        bad.set(a="bad")
        bad.send("POST", "/mail/ann", b"hello")
        operation = bad.acquire().claim()
        bad.start(operation)
        bad.complete(operation)

    assert {
        name: it["reason"].partition("because ")[2] for name, it in site.plan(bad.id).planned.items()
    } == {
        "a": "the upstream `docs` lacks `record_earlier_states`",
        "ann": "this kind of write cannot be undone",
        "prod-eu": "the write did not go through the gateway; reverse it at the service",
    }


@pytest.mark.matrix
def test_the_newest_of_over_100_runs_is_listed(site, tenant):
    runs = [Run(tenant).id for _ in range(105)]
    assert runs[-1] in output(site.cli("run", "list"))
    for options, first in (([], runs[0]), (["--newest-first"], runs[-1])):
        assert (
            json.loads(output(site.cli("run", "list", "--output", "json", *options)))["items"][0]["id"]
            == first
        )


@pytest.mark.matrix
def test_each_verdict_is_logged_at_debug_level_without_content(site, store):
    store.set(a="canary")
    bad = site.ran(a="bad", b="bad")
    site.plan(bad)
    assert "verdict" not in site.gateway.log

    site.gateway.env["RINGFENCE_LOG"] = "debug"
    site.restart_with("")
    site.plan(bad)
    verdicts = "(?s)docs/team/a.{1,20}restore.*docs/team/b.{1,20}delete"
    wait_until("the verdicts are logged", lambda: re.search(verdicts, site.gateway.log))
    assert "canary" not in site.gateway.log
