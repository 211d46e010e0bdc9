"""A restore keeps archived operations, and never loses their keys silently."""

import shutil

import pytest

from approvals.rules.tenant import outcome
from harness.selection import first_in_ci

from .history import CLAIM, ENOUGH_TO_ARCHIVE, KEY, REFERENCE, finish_many


def back_up(history, node):
    """Back up from a stopped node, and stop it again."""
    file = node.data_dir.with_suffix(".backup")
    node.start().wait_ready()
    history.cluster.cli("cluster", "backup", file)
    node.stop()
    return file


def restore(node, *args, check=True):
    return node.binaries.cli("cluster", "restore", "--keep-tokens", "--freeze=false", *args, check=check)


def by_config(node):
    return ["--config", node.write_config()]


def by_id(node):
    return ["--node-id", node.id, "--api", node.url, "--peer", node.peer_address, "--data-dir", node.data_dir]


def use_new_audit_key(node):
    file = node.data_dir.with_suffix(".key")
    node.binaries.cli("audit", "keygen", file)
    node.config["audit.key_file"] = file.name
    return file


def is_plaintext(node):
    return any(REFERENCE.encode() in file.read_bytes() for file in node.data_dir.glob("archive/*.wal"))


def claim_again(history, node):
    return outcome(history.owner.at(node.url).send("POST", "/v1/operations", CLAIM, KEY))


def test_results_survive_two_restores_with_new_audit_keys(history):
    source = history.node
    for _ in range(2):
        node = history.cluster.new_node()
        use_new_audit_key(node)
        restore(node, back_up(history, source), *by_config(node))
        assert not is_plaintext(node)
        history.assert_retained(node.start())
        node.kill()
        source = node


@pytest.mark.matrix
def test_restored_archive_grows_and_reaches_a_new_member(evicted):
    node = evicted.cluster.new_node()
    restore(node, back_up(evicted, evicted.node), *by_config(node))
    finish_many(evicted.owner.at(node.start().wait_ready().url), ENOUGH_TO_ARCHIVE)
    evicted.assert_retained(node)
    evicted.assert_retained(evicted.cluster.add_member())


def test_restore_from_a_data_directory_keeps_permanent_keys(evicted):
    node = evicted.cluster.new_node()
    restore(node, "--from-data-dir", evicted.node.data_dir, *by_config(node))
    evicted.assert_retained(node.start())


@pytest.mark.matrix
def test_restore_from_a_data_directory_keeps_results_and_leaves_it_unchanged(history):
    def contents():
        return {file: hash(file.read_bytes()) for file in history.node.data_dir.rglob("*") if file.is_file()}

    before, node = contents(), history.cluster.new_node()
    restore(node, "--from-data-dir", history.node.data_dir, *by_config(node))
    assert contents() == before
    history.assert_retained(node.start())


@pytest.mark.matrix
@pytest.mark.parametrize("encrypted", [True, False])
def test_restore_by_node_id_uses_the_given_audit_key(cached, encrypted):
    node = cached.cluster.new_node()
    del node.config["audit.key_file"]
    key = ["--audit-key-file", use_new_audit_key(node)] if encrypted else ["--no-audit-key"]
    restore(node, back_up(cached, cached.node), *by_id(node), *key)
    cached.assert_retained(node.start())


def unspecified_key(history, node):
    return [back_up(history, history.node), *by_id(node)]


def wrong_key(history, node):
    use_new_audit_key(node)
    return ["--from-data-dir", history.node.data_dir, *by_config(node)]


def missing_archive(history, node):
    shutil.rmtree(history.node.data_dir / "archive")
    return ["--from-data-dir", history.node.data_dir, *by_config(node)]


def corrupt_archive(history, node):
    with min(history.node.data_dir.glob("archive/*.wal")).open("r+b") as segment:
        segment.seek(1000)
        segment.write(b"\xa5" * 100)
    return ["--from-data-dir", history.node.data_dir, *by_config(node)]


unrestorable = pytest.mark.parametrize(
    "cause", [*first_in_ci(wrong_key, unspecified_key), *first_in_ci(corrupt_archive, missing_archive)]
)


@pytest.mark.matrix
@unrestorable
def test_unrestorable_archive_is_a_warning_if_no_key_is_lost(cached, cause):
    node = cached.cluster.new_node()
    assert "archive" in restore(node, *cause(cached, node)).stderr
    assert claim_again(cached, node.start()) == (422, "key_retired")


@pytest.mark.matrix_except("*corrupt*")
@unrestorable
def test_unrestorable_archive_is_an_error_if_keys_would_be_lost(evicted, cause):
    node = evicted.cluster.new_node()
    arguments = cause(evicted, node)
    failed = restore(node, *arguments, check=False)
    assert failed.returncode != 0
    assert "--without-archive" in failed.stderr

    restore(node, *arguments, "--without-archive")

    # This also shows that the fixture's first operation has left the cache.
    assert claim_again(evicted, node.start()) == 201


@pytest.mark.matrix
def test_truncated_or_corrupt_backup_is_rejected_and_the_restore_can_be_retried(history, tmp_path):
    backup, damaged, node = back_up(history, history.node), tmp_path / "damaged", history.cluster.new_node()
    content = backup.read_bytes()
    for broken in (
        content[: len(content) // 2],
        content[: content.rindex(REFERENCE.encode())],
        content[:-1],
        content.replace(REFERENCE.encode(), REFERENCE.upper().encode()),
    ):
        damaged.write_bytes(broken)
        failed = restore(node, damaged, *by_config(node), check=False)
        assert failed.returncode != 0
        assert str(damaged) in failed.stderr

    restore(node, backup, *by_config(node))
    history.assert_retained(node.start())
