"""The policy setting `operation_retention_days`."""

import pytest

from harness.api import HTTP

FIELD = "operation_retention_days"


def put(admin, document):
    current = admin.send("GET", "/v1/policies")
    headers = admin.headers | {"If-Match": current.headers["etag"]}
    return HTTP.put(current.url, headers=headers, json={"rules": [], **document})


def test_setting_is_per_tenant_durable_and_omitted_unless_set(make_cluster):
    cluster = make_cluster(1)
    admin, other = cluster.role("admin"), cluster.role("admin", tenant="other")
    for days in (1, 365):
        assert put(admin, {FIELD: days}).is_success
        assert admin.call("GET", "/v1/policies")[FIELD] == days
    assert FIELD not in other.call("GET", "/v1/policies")

    cluster.nodes[0].kill()
    cluster.nodes[0].start()
    assert admin.call("GET", "/v1/policies")[FIELD] == 365

    assert put(admin, {}).is_success
    assert FIELD not in admin.call("GET", "/v1/policies")


@pytest.mark.matrix
def test_invalid_values_are_rejected_by_the_node_and_offline(make_cluster, binaries, tmp_path):
    admin, file = make_cluster(1).role("admin"), tmp_path / "policy.yaml"
    for days in (0, 366, -1, 1.5, "week", 2**32):
        problem = put(admin, {FIELD: days}).json()
        assert (problem.get("error"), problem.get("field")) == ("invalid_field", FIELD), days
        file.write_text(f"rules: []\n{FIELD}: {days}\n")
        checked = binaries.cli("policy", "check", file, check=False)
        assert checked.returncode != 0
        assert FIELD in checked.stderr
