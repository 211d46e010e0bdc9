"""The .deb installs, reinstalls and purges with dpkg."""

from pathlib import Path

import pytest

from .checks import check_program, check_shared_files
from .debian import debian_host, install
from .host import needs_root

pytestmark = [pytest.mark.long, needs_root]


@pytest.fixture
def host(machine, packages):
    with debian_host(machine, packages) as host:
        yield host


def test_installed_program(host, spawn):
    assert host.run("dpkg", "--verify", "ringfence") == ""
    assert host.run("find", "/etc/systemd", "/usr/lib/systemd", "-lname", "*ringfence*") == ""
    check_shared_files(host, Path("/usr"))
    check_program(host, Path("/usr/bin/ringfence"), spawn)


def test_reinstall_and_purge_keep_data_and_keys(host, packages):
    files = ["/var/lib/ringfence/log", "/etc/ringfence/node/audit.key"]
    host.run("touch", *files)
    install(host, packages)
    host.run("dpkg", "--no-triggers", "--purge", "ringfence")
    host.run("ls", *files)
    assert not host.succeeds("test", "-e", "/usr/bin/ringfence")
    assert host.run("stat", "--format=%U", "/var/lib/ringfence") == "ringfence\n"


@pytest.mark.parametrize("unit", ["ringfence.service", "ringfence-gateway.service"])
def test_systemd_accepts_the_unit(host, unit):
    # A misspelt setting is only a warning.
    result = host.attempt("systemd-analyze", "verify", unit)
    assert (result.returncode, result.stdout + result.stderr) == (0, "")
    host.run("systemd-analyze", "security", "--offline=true", "--threshold=19", unit)
