"""The tarball and the wheel install outside the checkout."""

import re
import sys

import pytest

from harness import REPOSITORY

from .checks import check_licences, check_program, check_shared_files

pytestmark = pytest.mark.long


def test_checksums_cover_the_three_packages(packages, machine):
    lines = machine.run("env", "-C", packages, "sha256sum", "--check", "SHA256SUMS").splitlines()
    assert sorted(line.rsplit(".")[-1] for line in lines) == ["deb: OK", "gz: OK", "whl: OK"]


def test_packages_declare_the_newest_glibc_symbol(packages, machine, binaries):
    symbols = machine.run("readelf", "--dyn-syms", "--wide", binaries.ringfence)
    minor = max(map(int, re.findall(r"@GLIBC_2\.(\d+)", symbols)))
    [wheel], [deb] = packages.glob("*.whl"), packages.glob("*.deb")
    assert f"-py3-none-manylinux_2_{minor}_" in wheel.name
    assert f"libc6 (>= 2.{minor})" in machine.run("dpkg-deb", "--field", deb, "Depends")


def test_tarball(packages, machine, spawn):
    [tarball] = packages.glob("*.tar.gz")
    machine.run("tar", "-xf", tarball, "--strip-components=1")
    check_shared_files(machine, machine.directory)
    check_program(machine, machine.directory / "bin/ringfence", spawn)


def test_image_has_the_licences(packages, machine):
    machine.run("tar", "-xf", packages / "container/rootfs.tar", "./usr/share")
    share = machine.directory / "usr/share"
    check_licences(machine, share / "doc/ringfence")
    for file in ("doc/libc6/copyright", "common-licenses/LGPL-2.1", "common-licenses/GPL"):
        assert (share / file).is_file()


def test_wheel(packages, machine, spawn):
    [wheel] = packages.glob("*.whl")
    venv = machine.directory / "venv"
    python = venv / "bin/python"
    machine.run(sys.executable, "-m", "venv", "--without-pip", venv)
    sdk = f"{REPOSITORY}/sdk/python[bin]"
    machine.run(
        sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", wheel, sdk, "pytest"
    )
    check_shared_files(machine, venv)
    check_licences(machine, *venv.glob("lib/*/site-packages/ringfence_bin-*.dist-info/licenses"))
    check_program(machine, venv / "bin/ringfence", spawn)

    (machine.directory / "test_plugin.py").write_text(
        "def test(ringfence_cluster): assert ringfence_cluster.urls"
    )
    machine.run("PATH=/nonexistent", python, "-m", "pytest", "test_plugin.py")
