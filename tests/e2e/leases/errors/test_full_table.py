"""A full table is not reported as a brief overload."""

import json

import pytest

TABLE_BYTES = 512 * 1024 * 1024
COMMAND_BYTES = 60_000


@pytest.mark.long
def test_a_full_table_is_named_with_the_way_to_free_it(tenant, tmp_path):
    body = {"resource": "file/a", "action": "write", "command": {"text": "a" * COMMAND_BYTES}}
    for _ in range(TABLE_BYTES // COMMAND_BYTES):
        response = tenant.run.request("POST", "/v1/operations", body)
        if not response.is_success:
            break
    problem = response.json()
    assert (response.status_code, problem.get("error")) == (503, "overloaded")
    assert "is full" in problem["title"]
    assert "finish or cancel open operations" in problem["detail"]
    assert int(response.headers["retry-after"]) >= 60

    file = tmp_path / "operation.json"
    file.write_text(json.dumps(body))
    error = tenant.cli("op", "create", "--key", "5f0c1d9e-write-file", "--file", file).stderr
    assert "finish or cancel open operations" in error
    assert "in a moment" not in error
    assert "overloaded" not in error
