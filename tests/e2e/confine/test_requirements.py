"""Without bubblewrap or user namespaces, nothing runs."""

import pytest

from .account import both_users, confined, plain


@pytest.fixture
def bare_path(account):
    """A directory with only `ringfence` and `sh`."""
    account.run("mkdir ~/bin; ln -s $(command -v ringfence) /bin/sh ~/bin")
    return account.home / "bin"


def test_without_bubblewrap_the_error_names_its_package(account, bare_path):
    assert "apt install bubblewrap" in account.refused(before=f"PATH={bare_path}")
    account.run(f"PATH={bare_path} {plain('true')}")
    account.run(f"ln -s $(command -v bwrap) ~/bin; PATH={bare_path} {confined('true', '--read ~/bin')}")


def test_a_bubblewrap_that_the_command_could_have_written_is_not_used(account, bare_path):
    account.run("cp $(command -v bwrap) .")
    assert "writable directories" in account.refused(before=f"PATH=$PWD:{bare_path}")


def test_an_old_bubblewrap_is_reported(account, bare_path):
    account.write("~/bin/bwrap", "#!/bin/sh\necho 'bwrap: Unknown option --disable-userns' >&2; exit 1")
    assert "0.8 or later" in account.refused(before=f"chmod +x ~/bin/bwrap; PATH={bare_path}", code=126)


@both_users
def test_without_user_namespaces_the_error_gives_a_remedy(account):
    restricted = "bwrap --unshare-user --disable-userns --dev-bind / /"
    errors = account.refused(before=restricted, code=126)
    assert "nothing was run" in errors and "user namespaces" in errors
    account.run(f"{restricted} {plain('true')}")
