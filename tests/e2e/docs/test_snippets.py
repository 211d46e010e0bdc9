"""The sample names and documents in the manual are valid."""

import pytest

from .pages import blocks, vectors


@pytest.mark.parametrize(("name", "expected"), vectors("reference/resource-ids.md"))
def test_resource_id(binaries, name, expected):
    assert binaries.cli("resource", "id", name).stdout.strip() == expected


def test_policy(tmp_path, binaries):
    file = tmp_path / "sample.yaml"
    file.write_text(blocks("reference/policies.md", "yaml")[0])
    binaries.cli("policy", "check", file)
