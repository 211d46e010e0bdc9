"""The sample names and documents in the manual are valid."""

import pytest

from .pages import blocks, vectors


@pytest.mark.parametrize(("name", "expected"), vectors("reference/resource-ids.md"))
def test_resource_id(binaries, name, expected):
    assert binaries.cli("resource", "id", name).stdout.strip() == expected


@pytest.mark.parametrize(
    ("page", "command", "exit_code"),
    [
        ("reference/policies.md", "policy check", 0),
        ("guides/planning.md", "plan", 3),
    ],
)
def test_yaml(tmp_path, binaries, cluster, page, command, exit_code):
    file = tmp_path / "sample.yaml"
    file.write_text(blocks(page, "yaml")[0])
    result = binaries.cli(*command.split(), file, env=cluster.cli_env(cluster.run().token), check=False)
    assert result.returncode == exit_code, result.stderr
