"""Limits on file size and nesting depth."""

import re
import subprocess

import pytest

from harness import wait_until
from harness.process import environment

MIB = 1024 * 1024
CREATE = "op create --key 5f0c1d9e-charge-invoice"
DOCUMENT_COMMANDS = ["plan", "policy check", "policy put --if-match 0", f"{CREATE} --file", "audit receipt"]
LIMITS_MIB = {
    **dict.fromkeys(DOCUMENT_COMMANDS, 8),
    "adoption": 16,
    "serve --config": 1,
    "run list --ca-file": 1,
}
TOO_DEEP = re.compile(r"\b(nested|nesting|deep|deeply|depth)\b")


def nested(depth):
    return '{"a":' * depth + "1" + "}" * depth


def write_zeros(file, size):
    with file.open("wb") as sparse:
        sparse.truncate(size)
    return file


@pytest.mark.matrix_except("plan-*")
@pytest.mark.parametrize(("command", "limit"), LIMITS_MIB.items())
def test_an_oversized_file_is_rejected_before_parsing(command, limit, tenant, tmp_path):
    result = tenant.cli(*command.split(), write_zeros(tmp_path / "large.json", limit * MIB + 1))
    assert result.returncode in (1, 2)
    assert "large.json" in result.stderr
    assert f"{limit} MiB" in result.stderr


@pytest.mark.matrix_except("signing.pem")
@pytest.mark.parametrize("name", ["signing.pem", "audit.key", "operator.token"])
def test_an_oversized_key_file_is_rejected(name, make_cluster):
    cluster = make_cluster(1, start=False)
    write_zeros(cluster.directory / name, MIB + 1)
    node = cluster.nodes[0].start()
    wait_until("the node exits", lambda: not node.running)
    assert name in node.log
    assert "1 MiB" in node.log


@pytest.mark.matrix
def test_a_file_at_the_limit_is_read(binaries, tmp_path):
    (tmp_path / "policy.json").write_text('{"rules": []}'.ljust(8 * MIB))
    binaries.cli("policy", "check", tmp_path / "policy.json")


def test_standard_input_has_the_same_limit(binaries):
    command, text = [binaries.ringfence, "policy", "check", "-"], '{"rules": []}'.ljust(8 * MIB + 1)
    result = subprocess.run(command, input=text, capture_output=True, text=True, env=environment())
    assert result.returncode in (1, 2)
    assert "8 MiB" in result.stderr


@pytest.mark.parametrize("depth", [65, 5000])
class TestDepth:
    @pytest.mark.matrix_except("plan-5000")
    @pytest.mark.parametrize("command", DOCUMENT_COMMANDS)
    def test_file(self, command, depth, tenant, tmp_path):
        (tmp_path / "document.json").write_text(nested(depth))
        result = tenant.cli(*command.split(), tmp_path / "document.json")
        assert result.returncode in (1, 2)
        assert TOO_DEEP.search(result.stderr), result.stderr

    def test_option(self, depth, tenant):
        result = tenant.cli(*CREATE.split(), "a/b", "charge", "--command", nested(depth))
        assert result.returncode in (1, 2)
        assert TOO_DEEP.search(result.stderr)

    def test_request_body(self, depth, tenant):
        response = tenant.run.send("POST", "/v1/operations", nested(depth).encode())
        assert (response.status_code, response.json()["error"]) == (400, "malformed_json")
        assert TOO_DEEP.search(response.json()["detail"])
