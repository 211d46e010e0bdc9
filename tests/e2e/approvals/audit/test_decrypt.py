"""`audit decrypt` prints nothing from an export that fails verification."""

from contextlib import closing

import pytest

from harness import Cluster

from .exports import decrypt, export, records


@pytest.fixture(scope="module", params=["one tenant", "redacted"])
def journal(request, tmp_path_factory, binaries):
    """A stopped cluster, the lines of its export, and the line index of a readable record."""
    with closing(Cluster(tmp_path_factory.mktemp("decrypt"), binaries, 1)) as cluster:
        auditor = cluster.start().role("auditor")
        if request.param == "redacted":
            cluster.role("auditor", tenant="other")
        run = cluster.run()
        for number in range(4):
            run.acquire(f"job/{number}")
        file = export(cluster, auditor, cluster.directory / "journal.jsonl")
        [seq] = (record["seq"] for record in records(cluster, file) if record.get("resource") == "job/1")
    return cluster, file.read_text().splitlines(keepends=True), seq


def change(lines, index):
    line, middle = lines[index], len(lines[index]) // 2
    lines[index] = line[:middle] + ("B" if line[middle] == "A" else "A") + line[middle + 1 :]


def remove(lines, index):
    del lines[index]


def reorder(lines, index):
    lines.insert(index + 1, lines.pop(index))


def duplicate(lines, index):
    lines.insert(index, lines[index])


def truncate(lines, _index):
    lines.pop()


@pytest.mark.parametrize("edit", [change, remove, reorder, duplicate, truncate])
def test_an_edited_export_is_rejected(journal, tmp_path, edit):
    cluster, original, index = journal
    lines = original.copy()
    edit(lines, index)
    file = tmp_path / "edited.jsonl"
    file.write_text("".join(lines))
    result = decrypt(cluster, file)
    assert (result.returncode, result.stdout) == (1, "")
