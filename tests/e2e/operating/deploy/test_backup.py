"""`cluster backup --keep` deletes only its own oldest files, and only after a successful backup."""

from .files import contents


def test_the_newest_backups_and_other_files_are_kept(deployment, tmp_path):
    others = {"notes.txt", "monday.backup", "ringfence-before-upgrade.backup"}
    for name in others:
        (tmp_path / name).write_text("keep")
    written = []
    for _ in range(3):
        deployment.cli("cluster", "backup", tmp_path, "--keep", 2)
        [new] = contents(tmp_path).keys() - others - set(written)
        written.append(new)
    assert contents(tmp_path).keys() == {*others, *written[1:]}

    before = contents(tmp_path)
    for options in [["--keep", 0], ["--keep", 1, "--token", "not-the-operator-token"]]:
        assert deployment.cli("cluster", "backup", tmp_path, *options, check=False).returncode != 0
        assert contents(tmp_path) == before
