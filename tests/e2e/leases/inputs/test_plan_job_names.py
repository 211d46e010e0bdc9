"""A job's name may be written as digits, such as a ticket or shard number."""

import json

import pytest

PLANS = {
    "yaml": "jobs:\n  - name: 4711\n    write_set: [{scope: a/b, mode: exclusive}]\n",
    "json": json.dumps({"jobs": [{"name": 4711, "write_set": [{"scope": "a/b", "mode": "exclusive"}]}]}),
}


@pytest.mark.parametrize("suffix", PLANS)
def test_digits_are_a_name(suffix, tenant, tmp_path):
    file = tmp_path / f"plan.{suffix}"
    file.write_text(PLANS[suffix])
    assert tenant.cli_json("plan", file)["waves"] == [["4711"]]


@pytest.mark.parametrize("name", ["007", "1.10"])
def test_a_name_is_never_changed(name, tenant, tmp_path):
    file = tmp_path / "plan.yaml"
    file.write_text(PLANS["yaml"].replace("4711", name))
    result = tenant.cli("--output", "json", "plan", file)
    if result.returncode == 0:
        assert json.loads(result.stdout)["waves"] == [[name]]
    else:
        assert name in result.stderr
