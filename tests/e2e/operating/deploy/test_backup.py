"""`cluster backup --keep` deletes only its own oldest files, and only after a successful backup."""

from .files import contents


def test_the_newest_backups_and_other_files_are_kept(make_deployment, tmp_path):
    deployment = make_deployment(size=1).start()
    (backups := tmp_path / "backups").mkdir()
    others = {"notes.txt", "monday.backup", "ringfence-before-upgrade.backup"}
    for name in others:
        (backups / name).write_text("keep")
    written = []
    for _ in range(3):
        deployment.cli("cluster", "backup", backups, "--keep", 2)
        [new] = contents(backups).keys() - others - set(written)
        written.append(new)
    assert contents(backups).keys() == {*others, *written[1:]}

    before = contents(backups)
    for options in [["--keep", 0], ["--keep", 1, "--token", "not-the-operator-token"]]:
        assert deployment.cli("cluster", "backup", backups, *options, check=False).returncode != 0
        assert contents(backups) == before
