"""scripts/lib/pgo.sh builds a toy program with the real compiler and the packages' Cargo profile."""

import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from harness import REPOSITORY
from harness.process import environment

CALLS = 54321
NOTICE = "notice: building without profile-guided optimization"
LIBRARY = """
#[inline(never)]
pub fn count(counts: &mut std::collections::HashMap<u32, u32>, number: u32) {
    *counts.entry(number % 7).or_default() += 1;
}
"""
MAIN = """
fn main() {
    let mut counts = Default::default();
    for number in 0..std::env::args().nth(1).unwrap().parse().unwrap() {
        ringfence::count(&mut counts, number);
    }
    println!("{}", counts.len());
}
"""
TRAINING = f"import subprocess, sys\nsubprocess.run([sys.argv[1], '{CALLS}'], check=True)\n"
PRELUDE = 'set -euo pipefail; source "$0/env.sh"; source "$0/pgo.sh"'
# The function hides an llvm-profdata that rustup has installed.
BUILD = """
rustc() { if [[ $* == '--print sysroot' ]]; then echo "$PWD"; else command rustc "$@"; fi; }
build_optimized
cp "$binary" built
"""


def shell(script, directory, env):
    command = [shutil.which("bash"), "-c", f"{PRELUDE}\n{script}", REPOSITORY / "scripts/lib"]
    return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)


def locate(script):
    result = shell(script, REPOSITORY, environment({"RUSTUP_AUTO_INSTALL": "0"}))
    assert result.returncode == 0, f"`{script}` failed\n{result.stderr}"
    return Path(result.stdout.strip())


def manifest():
    profiles = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["profile"]
    lines = ['package = { name = "ringfence", edition = "2024" }', "workspace = {}"]
    for name in ("release", "dist"):
        settings = {key: value for key, value in profiles[name].items() if not isinstance(value, dict)}
        lines += (f"profile.{name}.{key} = {json.dumps(value)}" for key, value in settings.items())
    return "\n".join(lines)


class Toy:
    """A project whose PATH has neither rustup nor llvm-profdata, and whose scripts/setup fails."""

    def __init__(self, directory):
        self.directory = directory
        self.write("Cargo.toml", manifest())
        self.write("Cargo.lock", 'version = 4\n[[package]]\nname = "ringfence"\nversion = "0.0.0"\n')
        self.write("src/lib.rs", LIBRARY)
        self.write("src/main.rs", MAIN)
        self.write("packaging/training.py", TRAINING)
        self.script("scripts/setup", "exit 1")
        toolchain = locate("rustc --print sysroot") / "bin"
        programs = {"cargo": toolchain / "cargo", "rustc": toolchain / "rustc", "python3": sys.executable}
        programs |= {name: shutil.which(name) for name in ("cc", "cp", "cut", "ld", "realpath", "rm", "sed")}
        for name, program in programs.items():
            self.script(f"bin/{name}", f'exec "{program}" "$@"')

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(text)

    def script(self, name, text):
        self.write(name, f"#!/bin/sh\n{text}\n")
        (self.directory / name).chmod(0o755)

    def let_setup_install_profdata(self):
        profdata = locate('command -v "$(find_profdata)" || true')
        if not profdata.is_file():
            pytest.skip("no llvm-profdata matches the compiler; run `scripts/setup llvm`")
        self.script("llvm-profdata", f'exec "{profdata}" "$@"')
        self.script("scripts/setup", '[ "$*" = llvm ] && cp llvm-profdata bin')

    def build(self, **env):
        env |= {"HOME": self.directory, "PATH": self.directory / "bin", "CARGO_NET_OFFLINE": "true"}
        return shell(BUILD, self.directory, env)

    def assert_runs_without_instrumentation(self):
        assert subprocess.check_output(["./built", "9"], cwd=self.directory) == b"7\n"
        assert b"LLVM_PROFILE_FILE" not in (self.directory / "built").read_bytes()


@pytest.fixture
def toy(tmp_path):
    return Toy(tmp_path / "with space")


def test_the_training_profile_applies_to_every_function(toy):
    toy.let_setup_install_profdata()
    toy.write("target/pgo/earlier.profraw", "corrupt")
    result = toy.build(RUSTFLAGS="-Cllvm-args=-pgo-warn-missing-function --emit=llvm-ir")
    assert result.returncode == 0, result.stderr
    assert NOTICE not in result.stderr
    assert "warning" not in result.stderr, result.stderr
    entry_count = f'"function_entry_count", i64 {CALLS}'
    assert any(entry_count in file.read_text() for file in toy.directory.rglob("*.ll"))
    toy.assert_runs_without_instrumentation()


@pytest.mark.long
def test_the_compiler_warns_about_the_profile_of_other_code(toy):
    """Shows that the absence of warnings means something."""
    toy.let_setup_install_profdata()
    changed = LIBRARY.replace("+= 1;", "+= 1; if number == 3 { added() }")
    changed += "#[inline(never)] pub fn added() { println!() }"
    toy.write("packaging/training.py", f"{TRAINING}open('src/lib.rs', 'w').write({changed!r})")
    result = toy.build(RUSTFLAGS="-Cllvm-args=-pgo-warn-missing-function")
    warnings = "\n".join(line for line in result.stderr.splitlines() if line.startswith("warning"))
    assert "no profile data available" in warnings, result.stderr
    assert "hash mismatch" in warnings


@pytest.mark.matrix
@pytest.mark.parametrize("version", [None, "14.0.6"])
def test_without_a_matching_profdata_the_build_succeeds_with_a_notice(toy, version):
    if version:
        toy.script("bin/llvm-profdata", f"echo 'LLVM version {version}'")
    result = toy.build(CARGO_PROFILE_DIST_LTO="off")
    assert result.returncode == 0, result.stderr
    assert NOTICE in result.stderr
    toy.assert_runs_without_instrumentation()


@pytest.mark.matrix
def test_a_failed_training_fails_the_build_even_if_it_left_a_profile(toy):
    toy.let_setup_install_profdata()
    toy.write("packaging/training.py", f"{TRAINING}sys.exit(3)")
    result = toy.build()
    assert result.returncode == 3, result.stderr
    assert list(toy.directory.glob("target/pgo/*.profraw"))
    assert not (toy.directory / "built").exists()
