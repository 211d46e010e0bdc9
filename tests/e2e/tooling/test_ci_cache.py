"""CI reuses builds and tools in another checkout, but never a tool whose pin has changed."""

import os
import subprocess

import pytest

from harness import REPOSITORY

FILES = """
    Cargo.lock scripts/setup scripts/lib/debian.sh tests/requirements.txt tests/constraints.txt
    examples/agents/requirements.txt sdk/python/pyproject.toml web/package-lock.json
    scripts/lib/quick_start.py scripts/lib/rustc-for-tests clippy.toml
"""
INSTALL = """
    mkdir -p target/{debug,python,tools/bin} web/node_modules
    echo built >target/debug/program
    echo "echo '$PWD/target'" >target/tools/bin/tool
    chmod +x target/tools/bin/tool
    ln -s "$PWD/target/tools/bin/tool" target/tools/bin/link
    save_builds
    save_tools
"""


@pytest.fixture
def in_new_checkout(tmp_path):
    def run(name, script):
        for file in FILES.split():
            (tmp_path / name / file).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name / file).touch()
        script = f'git init -q; git add .; mkdir target; source "$0/scripts/lib/cache.sh"\n{script}'
        env = {**os.environ, "XDG_CACHE_HOME": str(tmp_path / "cache")}
        command = ["bash", "-eu", "-o", "pipefail", "-c", script, REPOSITORY]
        return subprocess.check_output(command, cwd=tmp_path / name, env=env, text=True).splitlines()

    run("first", INSTALL)
    return run


def test_a_restored_tool_uses_its_new_checkout(in_new_checkout, tmp_path):
    for name in ("second", "third"):
        assert (
            in_new_checkout(name, "restore_tools; target/tools/bin/link")[-1] == f"{tmp_path}/{name}/target"
        )


def test_a_changed_pin_drops_only_its_own_directory(in_new_checkout):
    restored = in_new_checkout("second", "echo six >tests/constraints.txt; restore_tools")
    assert restored == ["reusing target/tools", "reusing web/node_modules"]


def test_builds_survive_a_new_lockfile_until_unused_output_has_piled_up(in_new_checkout):
    script = "echo new >Cargo.lock; restore_builds; cat target/debug/program"
    grow = "head -c 1M /dev/urandom >target/debug/unused; save_builds"
    assert in_new_checkout("second", f"{script}; {grow}")[-1] == "built"
    assert in_new_checkout("third", "restore_builds; ls target") == []


@pytest.mark.parametrize("file", ["scripts/lib/rustc-for-tests", "clippy.toml"])
def test_builds_are_dropped_if_the_compilers_settings_change(in_new_checkout, file):
    assert in_new_checkout("second", f"echo >{file}; restore_builds; ls target") == []
