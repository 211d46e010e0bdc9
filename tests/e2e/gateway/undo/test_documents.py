"""The plan and its limits, on hand-written routes."""

import json
import re

import pytest

from harness import wait_until

from ..faults.injector import LOST_REQUEST, LOST_RESPONSE, error
from ..presets.exec_support import output
from .behaviours import EveryStore
from .site import SETTLES_SOON, Report, Writer, by_name
from .stores import is_change


class TestDocuments(EveryStore):
    # Overridden to drop the `matrix` mark for this store.
    def test_a_run_is_undone_once_and_the_undo_can_be_undone(self, site, store):
        super().test_a_run_is_undone_once_and_the_undo_can_be_undone(site, store)


@pytest.mark.matrix
def test_the_text_has_each_verdict_with_its_diff_or_reason(site, store):
    store.set(a="same\nold\n", c="old")
    with site.run() as bad:
        bad.set(a="same\nbad\n", b="bad", c="bad", d="bad")
        bad.send("POST", "/mail/ann", b"hello")
    store.set(c="old")
    site.ran("rival", d="theirs")
    plan = output(site.cli("run", "undo", bad.id))
    applied = output(site.cli("run", "undo", bad.id, "--apply"), 1)
    for line in (
        "restore docs/team/a",
        " +-bad",
        r" +\+old",
        "delete docs/team/b",
        "already as before docs/team/c",
        "changed since docs/team/d: .*rival.*",
        "cannot be undone docs/mail/ann: .+",
    ):
        assert re.search(f"(?m)^{line}$", plan) and re.search(f"(?m)^{line}$", applied), (line, plan)
    for line in ("restored docs/team/a", "deleted docs/team/b"):
        assert line in applied and line not in plan


def test_run_changes_shows_the_effect_the_time_and_the_later_writer(site, store):
    store.set(replaced="old", deleted="old")
    bad = site.ran(replaced="bad", deleted=None, created="bad")
    rival = site.ran("rival", replaced="theirs")
    items = json.loads(output(site.cli("run", "changes", bad, "--output", "json")))["items"]
    changed = by_name([item for item in items if item["kind"] == "changed"])
    assert [item["effect"] for item in changed.values()] == ["created", "deleted", "replaced"]
    assert [name for name, item in changed.items() if item.get("later_writer")] == ["replaced"]
    later = changed["replaced"]["later_writer"]
    assert later["run"] == rival and all(item["written_at"] <= later["at"] for item in changed.values())
    assert re.search(r"(?s)EFFECT +AT +LATER WRITER.*rival", output(site.cli("run", "changes", bad)))


def test_an_active_run_must_be_revoked_first(site, store, tenant):
    bad = Writer(site, "bad")
    bad.set(a="bad")
    for options in ([], ["--apply"]):
        refused = Report(site.start_undo(bad.id, *options))
        assert refused.code and f"ringfence run revoke {bad.id} --reason" in refused.text
    assert store.read("a") == "bad"
    tenant.cluster.cli("run", "revoke", bad.id, "--reason", "wrong", token=tenant.admin.token)
    site.apply(bad.id)
    assert store.read("a") is None


@pytest.mark.matrix
def test_scopes_limit_the_undo_and_its_exit_code(site, store):
    with site.run() as bad:
        bad.set(a="bad", ab="bad", b="bad")
        bad.send("POST", "/mail/ann", b"hello")
    assert site.apply(bad.id, "--scope", "docs/team/a", "--scope", "docs/team/b").planned.keys() == {"a", "b"}
    assert store.values("a", "ab", "b") == [None, "bad", None]
    site.apply(bad.id, "--scope", "docs/team/**")
    assert store.read("ab") is None
    site.apply(bad.id, code=1)


@pytest.mark.matrix
def test_a_later_write_of_equal_content_is_kept(site, store):
    bad = site.ran(a="same")
    site.ran("rival", a="same")
    assert site.apply(bad, code=1).verdicts == {"a": "changed"}
    assert store.read("a") == "same"


@pytest.mark.matrix
def test_failed_writes_are_neither_undone_nor_later_work(site, store):
    with site.run() as bad, site.run("rival") as rival:
        bad.set(a="bad")
        rival.send("GET", "/team/a")
        store.relay.inject(error(400), times=2)
        assert bad.attempt("PUT", "/team/b", b"bad").status_code == 400
        assert rival.attempt("PUT", "/team/a", b"theirs").status_code == 400
    assert site.apply(bad.id).verdicts == {"a": "delete"}


@pytest.mark.matrix
def test_a_write_that_the_upstream_rejects_is_reported_and_can_be_repeated(site, store):
    bad = site.ran(a="bad", b="bad")
    store.relay.inject(error(400))
    assert sorted(site.apply(bad, code=1).outcomes.values()) == ["failed", "skipped"]
    site.apply(bad)
    assert store.contents == {}


def test_a_document_that_can_hold_others_is_not_deleted(site, store):
    store.contents["/boxes/replaced"] = b"old"
    with site.run() as bad:
        for name in ("created", "replaced"):
            bad.send("PUT", f"/boxes/{name}", b"bad", {"Content-Type": "text/plain"})
    assert site.apply(bad.id, code=1).verdicts == {"created": "irreversible", "replaced": "restore"}
    assert store.contents == {"/boxes/created": b"bad", "/boxes/replaced": b"old"}


@pytest.mark.matrix
def test_a_write_that_bypassed_the_gateway_is_listed(site):
    with site.run() as bad:
        operation = bad.acquire().claim()
        bad.start(operation)
        bad.complete(operation)
    assert site.apply(bad.id, code=1).verdicts == {"prod-eu": "irreversible"}


@pytest.mark.matrix
def test_a_failed_command_is_listed_because_it_may_have_done_a_part(site, tenant):
    output(site.cli("exec", "--scope", "release/prod=deploy", "--once", "first", "--", "false"), 1)
    [operation] = tenant.auditor.items("/v1/operations", state="failed")
    assert site.apply(operation["executor"]["run"], code=1).verdicts == {"prod": "irreversible"}


def test_an_unknown_write_that_may_still_land_is_skipped(site, store):
    with site.run() as bad:
        bad.set(a="bad", b="bad")
        store.relay.inject(LOST_REQUEST)
        assert bad.attempt("PUT", "/team/a", b"worse").headers["ringfence-state"] == "unknown"
    assert site.apply(bad.id, code=1).verdicts == {"a": "irreversible", "b": "delete"}
    assert store.values("a", "b") == ["bad", None]


@pytest.mark.matrix
def test_the_object_decides_about_a_settled_unknown_write(make_site, store, tenant):
    def have_settled():
        unknown = tenant.auditor.items("/v1/operations", state="unknown")
        return unknown and all(each.get("is_settled") for each in unknown)

    site = make_site(store, options=SETTLES_SOON)
    faults = {"lost": LOST_REQUEST, "second": LOST_REQUEST, "overwritten": LOST_RESPONSE}
    store.set(**dict.fromkeys(faults, "old"), deleted="old")
    with site.run() as bad:
        bad.set(second="bad")
        for name, fault in faults.items():
            store.relay.inject(fault)
            assert not bad.attempt("PUT", store.path(name), b"worse").is_success
        store.relay.inject(LOST_RESPONSE)
        assert not bad.attempt("DELETE", store.path("deleted")).is_success
    store.set(overwritten="theirs")
    wait_until("the writes have settled", have_settled)
    undo = site.apply(bad.id, code=1)
    assert undo.verdicts.pop("deleted") == "restore" and store.read("deleted") == "old"
    assert undo.verdicts == {"lost": "as_before", "second": "restore", "overwritten": "irreversible"}
    assert store.values(*faults) == ["old", "old", "theirs"]


@pytest.mark.matrix
def test_an_undo_whose_command_was_killed_can_be_repeated(site, store):
    names = [f"n{number}" for number in range(40)]
    store.set(**dict.fromkeys(names, "old"))
    bad = site.ran(**dict.fromkeys(names, "bad"))
    store.relay.reset()
    first = site.start_undo(bad, "--apply")
    wait_until("the undo has begun", store.changes)
    first.kill()
    site.apply(bad)
    assert set(store.values(*names)) == {"old"} and len(store.relay.accepted(is_change)) == len(names)


@pytest.mark.matrix
def test_a_plan_of_several_pages_has_each_object_once(make_site, store):
    site, names = make_site(store, unseen_changes="warn"), [f"n{number}" for number in range(60)]
    with site.run() as bad:
        bad.set(**dict.fromkeys(names, "bad"))
        bad.set(n0="worse", n50="worse")
    assert site.apply(bad.id).outcomes == dict.fromkeys(names, "deleted")
    assert store.contents == {}


@pytest.mark.matrix
def test_a_later_run_whose_undo_never_landed_is_still_later_work(site, store):
    store.set(a="old")
    first, second = site.ran(a="first"), site.ran(a="second")
    store.relay.inject(LOST_REQUEST)
    assert site.apply(second, code=1).outcomes == {"a": "failed"}
    assert site.plan(first).verdicts == {"a": "changed"}
