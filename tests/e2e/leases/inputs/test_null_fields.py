"""Many serializers write `null` for a value that is absent."""


def test_null_labels_are_no_labels(tenant):
    run = tenant.orchestrator.call("POST", "/v1/runs", {"name": "test", "labels": None})
    assert tenant.orchestrator.call("GET", f"/v1/runs/{run['id']}")["labels"] == {}


def test_null_for_a_required_field_is_rejected_by_name(tenant):
    response = tenant.orchestrator.send("POST", "/v1/runs", {"name": None})
    assert (response.status_code, response.json().get("field")) == (400, "name")
