"""Operations that left the cache are found on every node, whatever happened to its index."""

import shutil

import pytest

from approvals.rules.tenant import outcome
from harness.selection import first_in_ci

from .history import CLAIM, KEY


def test_operations_are_found_after_a_kill(evicted):
    node = evicted.node.start()
    evicted.assert_retained(node)
    evicted.assert_calls_replay(node)
    assert node.metrics()['ringfence_table_usage_ratio{table="archived_operations"}'] == 0


def test_outcome_cannot_be_changed(evicted):
    evicted.node.start()
    run, path, _ = evicted.calls["complete"]
    failed = {"state": "failed"}
    assert outcome(run.send("POST", path, failed, f"{KEY}-complete")) == (422, "fingerprint_conflict")
    assert outcome(run.send("POST", path, failed)) == (409, "invalid_transition")


@pytest.mark.matrix
def test_keys_of_other_tenants_and_business_keys_of_canceled_operations_are_free(evicted):
    evicted.node.start()
    assert (
        evicted.other_tenant.orchestrator.call("POST", "/v1/operations", CLAIM, KEY)["outcome"] == "created"
    )
    assert evicted.run.claim(resource="ticket/1", business_key="canceled")["outcome"] == "created"


def index_files(index):
    files = [file for file in index.rglob("*") if file.is_file() and file.stat().st_size]
    assert files
    return files


def overwrite_all_files(index):
    for file in index_files(index):
        file.write_bytes(b"\xa5" * file.stat().st_size)


def truncate_all_files(index):
    for file in index_files(index):
        file.write_bytes(b"")


# At this size only the index's metadata is on disk. The unit tests of `KeyTree` corrupt its tables.
@pytest.mark.parametrize("damage", first_in_ci(overwrite_all_files, shutil.rmtree, truncate_all_files))
def test_index_is_rebuilt_without_missing_a_key(evicted, damage):
    node = evicted.node.start()
    evicted.assert_retained(node)
    assert node.stop() == 0

    damage(node.data_dir / "archive-index")

    evicted.assert_retained(node.start())
    evicted.assert_calls_replay(node)


def test_node_that_joins_by_snapshot_or_loses_its_archive_finds_operations(evicted):
    evicted.node.start().wait_ready()
    joined = evicted.cluster.add_member()
    evicted.assert_retained(joined)
    evicted.assert_calls_replay(joined)

    joined.stop()
    shutil.rmtree(joined.data_dir / "archive")

    evicted.assert_retained(joined.start())
    evicted.assert_calls_replay(joined)
