"""`lease exec` runs a script without `#!` with `sh`, as shells and `env` do."""

import os

import pytest

EXEC = ("lease", "exec", "--scope", "job/nightly", "--")


@pytest.fixture(params=[{}, {"RINGFENCE_TEST_PORTABLE": "1"}], ids=["native", "portable"])
def env(request):
    return request.param


@pytest.fixture
def script(tmp_path):
    file = tmp_path / "nightly job"
    file.write_text('printf "%s\\n" "$@"\nexit 7\n')
    file.chmod(0o755)
    return file


@pytest.mark.matrix_except("native-by-name")
@pytest.mark.parametrize("on_path", [False, True], ids=["by-path", "by-name"])
def test_a_script_without_a_shebang_keeps_its_arguments_and_exit_code(on_path, env, script, tenant):
    args = ["-e", "two words", "", "$HOME"]
    path = f"{script.parent}{os.pathsep}{os.environ['PATH']}"
    result = tenant.cli(*EXEC, script.name if on_path else script, *args, PATH=path, **env)
    assert (result.returncode, result.stdout.splitlines()) == (7, args), result.stderr
    assert tenant.leases() == []


def test_a_script_that_is_not_executable_does_not_run(env, script, tenant):
    script.chmod(0o644)
    result = tenant.cli(*EXEC, script, "ran", **env)
    assert result.returncode not in (0, 7)
    assert result.stdout == ""
    assert tenant.leases() == []
