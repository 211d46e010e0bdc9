"""When the gateway makes a copy, where the copy stays, and who sees it."""

import base64
import json

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import wait_until
from operating.capacity.history import ENOUGH_TO_ARCHIVE, finish_many

from ..faults.injector import error, matching
from .site import Report, Site
from .stores import COPY_LIMIT_BYTES, SECRETS

CANARY = "canary-Ea7QxZp9kLm4Vw2RtEarlierState"


def without_mask(content):
    """The log XORs its records with eight bytes. XORing each byte with the eighth after it cancels those."""
    return (int.from_bytes(content[:-8]) ^ int.from_bytes(content[8:])).to_bytes(len(content[8:]))


def contains(content, text):
    plain, searched = text.encode(), without_mask(content)
    encoded = (base64.b64encode(plain[offset:])[:-4] for offset in range(3))
    return any(without_mask(form) in searched for form in (plain, plain.hex().encode(), *encoded))


def has_canary(content):
    return contains(content, CANARY)


@pytest.mark.parametrize("records", [False, True])
def test_recording_is_opt_in_and_costs_one_read(make_site, store, records):
    site = make_site(store, records=records, unseen_changes="warn")
    store.set(a="old")
    bad = site.ran(a="bad")
    assert len(store.relay.received(matching("GET"))) == records
    undo = site.apply(bad, code=0 if records else 1)
    assert store.read("a") == ("old" if records else "bad")
    assert ("record_earlier_states" in undo.text) != records


@pytest.mark.matrix
def test_an_object_without_a_copy_is_still_written(site, store):
    largest = bytes(range(256)) * (COPY_LIMIT_BYTES // 256)
    old = {"empty": b"", "fits": largest, "large": largest + b"x", "secret": SECRETS["docs.secret"].encode()}
    store.contents |= {store.path(name): content for name, content in old.items()}
    with site.run() as bad:
        for name in old:
            bad.send("PUT", store.path(name), b"bad")
    undo = site.apply(bad.id, code=1)
    assert list(store.contents.values()) == [b"", largest, b"bad", b"bad"]
    assert undo.verdicts["large"] == undo.verdicts["secret"] == "irreversible"
    assert "copy" in undo.planned["large"]["reason"] and "canary" not in undo.text


def test_a_write_is_not_sent_while_its_object_cannot_be_read(site, store):
    store.set(a="old")
    with site.run() as bad:
        store.relay.inject(error(503), matching("GET"), times=100)
        assert bad.attempt("PUT", "/team/a", b"bad").status_code == 503 and not store.changes()
        store.relay.reset()
        bad.set(a="bad")
    site.apply(bad.id)
    assert store.read("a") == "old"


def test_only_approvers_and_readers_of_the_object_see_a_copy(site, store, tenant, cluster):
    store.set(a=CANARY)
    bad = site.ran(a="bad")
    path, confined = f"/v1/runs/{bad}/undo", Run(tenant, allow=["docs/team/other"])
    assert CANARY in site.plan(bad).text and CANARY in json.dumps(tenant.approver.items(path))
    for caller in (tenant.auditor, tenant.admin, tenant.orchestrator, tenant.target, confined.api):
        assert not has_canary(caller.send("GET", path).content)
    assert cluster.role("approver").send("GET", path).status_code == 404
    for caller in (confined.api, tenant.auditor, cluster.role("orchestrator", "other", tenant.name)):
        refused = Report(site.start_undo(bad, "--token", caller.token))
        assert refused.code and CANARY not in refused.text

    for run in (bad, site.apply(bad).summary["undo_run"]):
        [operation] = tenant.auditor.items("/v1/operations", run=run)
        for path in (f"/v1/operations/{operation['id']}", f"/v1/runs/{run}/journal"):
            assert not has_canary(json.dumps(tenant.auditor.call("GET", path)).encode())
    assert CANARY not in site.gateway.log


@pytest.mark.parametrize("is_archived", [False, pytest.param(True, marks=pytest.mark.matrix)])
def test_copies_are_encrypted_and_survive_a_restart(make_cluster, tmp_path, cleanup, store, is_archived):
    tenant = Tenant(make_cluster(1))
    site, [node] = Site(tenant, tmp_path, cleanup, store), tenant.cluster.nodes
    store.set(restored=CANARY, contested=CANARY)
    bad = site.ran(restored="bad", contested="bad")
    rival = site.ran("rival", contested="bad")
    if is_archived:
        finish_many(tenant.orchestrator, ENOUGH_TO_ARCHIVE)
        wait_until("the writes are archived", lambda: node.metric("ringfence_archived_operations") > 3)
    site.gateway.kill()
    node.stop()
    node.start().wait_ready()
    site.gateway.start()

    assert site.apply(bad, code=1).planned["contested"]["later_writer"]["run"] == rival
    assert store.values("restored", "contested") == [CANARY, "bad"]

    node.stop()
    files = {file: file.read_bytes().rstrip(b"\0") for file in node.data_dir.rglob("*") if file.is_file()}
    assert any(contains(content, "docs/team/restored") for content in files.values())
    assert [file for file, content in files.items() if has_canary(content)] == []
