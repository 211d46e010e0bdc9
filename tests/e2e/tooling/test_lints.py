"""`scripts/lints --built` fails on a warning, although the build that it reuses has succeeded."""

import os
import shutil
import subprocess

import pytest

from harness import REPOSITORY

CLEAN = "/// Returns the size of a [`slice`].\npub fn size(bytes: &[u8]) -> usize { bytes.len() }\n"
MAIN = "fn main() {}\n"
FILES = {
    "Cargo.toml": '[package]\nname = "sample"\nedition = "2024"\n[workspace]\n',
    "src/lib.rs": CLEAN,
    "benches/speed.rs": MAIN,
}
SLOPPY = CLEAN.replace("&[u8]", "&Vec<u8>")
CASES = {
    "clean": ({}, None),
    "clippy": ({"src/lib.rs": SLOPPY}, "ptr_arg"),
    "benchmark": ({"benches/speed.rs": f"{MAIN}fn unused() {{}}\n"}, "never used"),
    "rustdoc": ({"src/lib.rs": CLEAN.replace("`slice`", "`missing`")}, "unresolved link"),
}


@pytest.mark.parametrize(("changes", "warning"), CASES.values(), ids=CASES)
def test_only_a_clean_build_passes(tmp_path, changes, warning):
    for name, text in (FILES | changes).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "scripts/lib").mkdir(parents=True)
    for name in ("scripts/lints", "scripts/lib/env.sh", "scripts/lib/document-crate", "rust-toolchain.toml"):
        shutil.copy(REPOSITORY / name, tmp_path / name)

    env = {**os.environ, "RUSTC_WORKSPACE_WRAPPER": "clippy-driver", "CARGO_TARGET_DIR": f"{tmp_path}/target"}
    subprocess.run(["cargo", "test", "--no-run", "--offline"], cwd=tmp_path, env=env, check=True)
    lints = [tmp_path / "scripts/lints", "--built"]
    result = subprocess.run(lints, env=env, capture_output=True, text=True)

    assert (result.returncode == 0) == (warning is None), result.stderr
    assert warning is None or warning in result.stdout + result.stderr
