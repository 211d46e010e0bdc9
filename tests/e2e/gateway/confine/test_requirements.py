"""Without bubblewrap or user namespaces, nothing runs."""

import pytest

from .account import both_users, confined, plain


@pytest.fixture
def bare_path(account):
    """A directory with only `ringfence` and `sh`."""
    account.run("mkdir ~/bin; ln -s $(command -v ringfence) /bin/sh ~/bin")
    return account.home / "bin"


@pytest.mark.matrix
def test_without_bubblewrap_the_error_names_its_package(account, bare_path):
    assert "apt install bubblewrap" in account.refused(before=f"PATH={bare_path}")
    account.run(f"PATH={bare_path} {plain('true')}")
    account.run(f"ln -s $(command -v bwrap) ~/bin; PATH={bare_path} {confined('true', '--read ~/bin')}")


def test_a_bubblewrap_that_the_command_could_have_written_is_not_used(account, bare_path):
    account.run("cp $(command -v bwrap) .")
    assert "writable directories" in account.refused(before=f"PATH=$PWD:{bare_path}")


def failure_of_bubblewrap(account, version, wrapper=""):
    """Return the errors of `exec` with a bubblewrap that can only print its version."""
    account.write("~/bin/bwrap", f'#!/bin/sh\n[ "$1" = --version ] && echo bubblewrap {version}')
    return account.refused(before=f"chmod +x ~/bin/bwrap; {wrapper} env PATH=$HOME/bin:$PATH", code=126)


@pytest.mark.matrix
def test_the_error_for_an_old_bubblewrap_names_a_source_of_a_new_one(account):
    errors = failure_of_bubblewrap(account, "0.6.1")
    assert all(part in errors for part in ("0.8 or later", "Ubuntu 22.04", "conda-forge"))


@pytest.mark.matrix
@pytest.mark.parametrize("is_restricted", [True, False])
def test_the_error_names_the_apparmor_profile_if_the_kernel_requires_one(account, is_restricted):
    account.write("~/kernel/apparmor_restrict_unprivileged_userns", f"{is_restricted:d}\n")
    ubuntu = "bwrap --unshare-user --dev-bind / / --ro-bind ~/kernel /proc/sys/kernel"
    errors = failure_of_bubblewrap(account, "0.11.0", ubuntu)
    assert ("apparmor_parser" in errors) == is_restricted and "22.04" not in errors


@pytest.mark.matrix_except("ordinary")
@both_users
def test_without_user_namespaces_the_error_gives_a_remedy(account):
    restricted = "bwrap --unshare-user --disable-userns --dev-bind / /"
    errors = account.refused(before=restricted, code=126)
    assert "nothing was run" in errors and "user namespaces" in errors
    account.run(f"{restricted} {plain('true')}")
