"""System programs find their files in `/etc`, but the administrator's secrets stay hidden."""

import shutil
from pathlib import Path

import pytest

from .account import both_users, confined


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command",
    [
        "getent rpc portmapper",
        "getent networks loopback",
        "dpkg-vendor --query Vendor",
        "echo .TH a 1 | groff -man -Tascii 2>&1",
        "/sbin/ldconfig -NXv 2>/dev/null | grep /etc/",
        "mvn --offline --version",
    ],
)
@pytest.mark.parametrize("user", ["ordinary"])
def test_a_program_prints_the_same_as_outside(account, command):
    outside = account.attempt(command)
    if outside.returncode != 0:
        pytest.skip("this system lacks the program or its settings")
    assert account.run(confined(command)) == outside.stdout.strip()


@both_users
def test_passwords_and_private_keys_are_absent(account):
    assert (
        account.run(confined("ls -d /etc/passwd /etc/*shadow /etc/ssh/*_key /etc/ssl/private || true"))
        == "/etc/passwd"
    )


@pytest.mark.skipif(
    not (shutil.which("dpkg") and Path("/etc/debconf.conf").exists()), reason="needs Debian's packages"
)
def test_a_file_of_a_package_is_hidden_once_it_is_edited(account):
    account.write("~/edited", "Bindpasswd: canary")
    # The edit exists only in this mount namespace.
    edited = "chmod 644 ~/edited; bwrap --unshare-user --dev-bind / / --ro-bind ~/edited /etc/debconf.conf"
    account.run(confined("test -s /etc/debconf.conf"))
    assert "canary" not in account.run(f"{edited} {confined('cat /etc/debconf.conf || true')}")
