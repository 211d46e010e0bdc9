"""The tests that every kind of store must pass. A module inherits them, and defines the fixture `store`."""

from collections.abc import Callable

import pytest

from harness.gateway import Received, Reply

from ..faults.injector import Fault
from .site import Site, by_name
from .stores import Store, is_change


class EveryStore:
    @pytest.mark.matrix
    def test_a_run_is_undone_once_and_the_undo_can_be_undone(self, site: Site, store: Store) -> None:
        names = ("replaced", "deleted", "recreated", "created", "temporary")
        store.set(replaced="one", deleted="two", recreated="three")
        before = store.values(*names)
        with site.run() as bad:
            bad.set(replaced="bad", deleted=None, recreated=None, created="bad", temporary="bad")
            bad.set(replaced="worse", recreated="worse", created="worse", temporary=None)
        after, sent = store.values(*names), len(store.changes())

        verdicts = dict.fromkeys(names, "restore") | {"created": "delete", "temporary": "as_before"}
        assert site.plan(bad.id).verdicts == verdicts
        recorded = by_name(site.tenant.auditor.items(f"/v1/runs/{bad.id}/undo"))
        assert {name: item["verdict"] for name, item in recorded.items()} == verdicts
        assert len(store.changes()) == sent and store.values(*names) == after

        undo = site.apply(bad.id)
        assert (undo.outcomes["replaced"], undo.outcomes["created"]) == ("restored", "deleted")
        assert store.values(*names) == before

        assert site.apply(bad.id).verdicts == dict.fromkeys(names, "as_before")
        assert len(store.changes()) == sent + 1 + 3 * store.writes_per_restore

        site.apply(undo.summary["undo_run"])
        assert store.values(*names) == after

    def test_the_work_of_other_writers_is_kept_and_reported(self, site: Site, store: Store) -> None:
        store.set(later="old", revived="old", removed="old")
        with site.run() as bad, site.run("rival") as rival:
            rival.set(earlier="theirs")
            bad.set(earlier="bad", later="bad", outside="bad", between="bad", amid="bad")
            bad.set(revived=None, removed="bad")
            rival.set(later="theirs", between="theirs")
            store.set(outside="theirs", amid="theirs", revived="theirs", removed=None)
            bad.set(between="worse", amid="worse")
        contested = ("later", "outside", "between", "amid", "revived", "removed")
        kept = store.values(*contested)

        undo = site.apply(bad.id, code=1)
        assert undo.verdicts == dict.fromkeys(contested, "changed") | {"earlier": "restore"}
        assert store.values("earlier", *contested) == ["theirs", *kept]
        assert undo.summary["back"] == 1
        for name in ("later", "between"):
            writer = undo.planned[name]["later_writer"]
            assert (writer["run"], writer["run_name"]) == (rival.id, "rival")
        assert not undo.planned["outside"].get("later_writer") and undo.planned["outside"]["reason"]

    @pytest.mark.matrix
    def test_runs_are_undone_in_reverse_order(self, site: Site, store: Store) -> None:
        store.set(a="old", c="old")
        first = site.ran(a="first", b="first", c="first")
        second = site.ran(a="second", b="second", c=None)
        assert set(site.apply(first, code=1).verdicts.values()) == {"changed"}
        site.apply(second)
        assert store.values(*"abc") == ["first"] * 3
        site.apply(first)
        assert store.values(*"abc") == ["old", None, "old"]

    @pytest.mark.matrix
    def test_a_run_that_was_redone_blocks_an_earlier_one_again(self, site: Site, store: Store) -> None:
        store.set(a="old")
        first, second = site.ran(a="first"), site.ran(a="second")
        site.apply(site.apply(second).summary["undo_run"])
        assert site.apply(first, code=1).verdicts == {"a": "changed"}
        assert store.read("a") == "second"
        site.apply(second)
        assert store.read("a") == "first"

    @pytest.mark.matrix_except("*old-bad")
    @pytest.mark.parametrize(("old", "new"), [("old", "bad"), ("old", None), (None, "bad")])
    def test_the_pin_keeps_a_change_just_before_the_write(
        self, make_site: Callable[..., Site], store: Store, old: str | None, new: str | None
    ) -> None:
        def overtake(request: Received) -> Reply:
            store.set(a="theirs")
            return store.relay.forward(request)

        # With this setting, an ordinary write would overwrite the change.
        site = make_site(store, unseen_changes="warn")
        if old:
            store.set(a=old)
        bad = site.ran(a=new)
        store.relay.inject(Fault(lands=False, reply=overtake), is_change)
        assert site.apply(bad, code=1).outcomes == {"a": "skipped"}
        assert store.read("a") == "theirs"
