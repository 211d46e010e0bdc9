"""A guard names its resources, commands and routes, as jobs and `gateway init` expect."""

import hashlib
import re
import uuid

import pytest

from guard.sql.support import CREATE, claims_of, error_of, set_rules
from harness.api import HTTP

from .database import query
from .services import services

pytestmark = services()


@pytest.fixture
def resource():
    return f"note/{uuid.uuid4().hex}"


@pytest.fixture
def url(service, resource):
    return f"{service.url}/v1/notes/{resource.removeprefix('note/')}"


def put(url, headers):
    return HTTP.put(url, headers={"Idempotency-Key": str(uuid.uuid4())} | headers, json={"text": "a"})


def test_writes_and_version_errors_name_the_resource(cluster, url, resource):
    grant = {"Ringfence-Grant": cluster.run().acquire(resource)["grant"]}
    keyed = grant | {"Idempotency-Key": str(uuid.uuid4())}
    for outcome in ("created", "replayed"):
        headers = put(url, keyed | CREATE).headers
        assert (headers["ringfence-outcome"], headers["ringfence-resource"]) == (outcome, resource)

    wanted = {"Want-Ringfence-Resource": "true"}
    for precondition, status in (
        ({}, 428),
        ({"If-Match": '"7"'}, 412),
        (wanted | {"If-Match": '"1"'}, 428),
        (wanted | {"If-Match": '"1"', "Ringfence-Resource": f"{resource}x"}, 428),
        (wanted | {"If-Match": '"7"', "Ringfence-Resource": resource}, 412),
    ):
        response = put(url, grant | precondition)
        assert response.status_code == status
        assert response.headers["ringfence-resource"] == response.json()["resource"] == resource

    keyed["Idempotency-Key"] += ".charge"
    unversioned = HTTP.post(f"{url}/charges", headers=keyed | wanted, json={"reference": "a"})
    assert unversioned.headers["ringfence-resource"] == resource


def test_a_missing_grant_names_no_resource(url):
    response = put(url, {})
    assert response.status_code == 428 and "ringfence-resource" not in response.headers


def test_the_command_in_approval_required_can_be_approved(cluster, url, resource):
    set_rules(cluster, {"scope": resource, "approval": "per_operation"})
    run, key = cluster.run(), str(uuid.uuid4())
    headers = CREATE | {"Ringfence-Grant": run.acquire(resource)["grant"], "Idempotency-Key": key}
    refusal = put(url, headers)
    assert error_of(refusal) == (409, "approval_required")
    claim = {name: refusal.json()[name] for name in ("resource", "action", "command")}
    assert (claim["resource"], claim["action"]) == (resource, "edit")

    operation = run.call("POST", "/v1/operations", claim, key)
    approval = f"/v1/approvals/{operation['approval']}"
    cluster.role("approver").call("POST", f"{approval}/approve", {"fingerprint": operation["fingerprint"]})
    run.start(operation)
    assert put(url, headers | {"Ringfence-Approval": run.call("GET", approval)["statement"]}).is_success


def test_an_approval_names_its_route_if_another_has_the_same_action(cluster, url, resource):
    set_rules(cluster, {"scope": resource, "approval": "per_operation"})
    run, key = cluster.run(), str(uuid.uuid4())
    headers = CREATE | {"Ringfence-Grant": run.acquire(resource)["grant"], "Idempotency-Key": key}
    by_put, by_form = put(url, headers), HTTP.post(f"{url}/form", headers=headers, data={"text": "a"})
    assert [each.json()["command"]["route"] for each in (by_put, by_form)] == ["PUT notes", "POST notes/form"]


def test_an_unusual_spelling_of_a_key_is_rejected(cluster, service):
    key = f"0{uuid.uuid4().int % 10**9}"
    grant = {"Ringfence-Grant": cluster.run().acquire(f"note/{key}")["grant"]}
    assert error_of(put(f"{service.url}/v1/notes/{key}", grant | CREATE)) == (400, "invalid_resource")


def test_every_guard_gives_the_provider_the_same_stable_key(cluster, service, url, resource):
    grant, key = cluster.run().acquire(resource)["grant"], str(uuid.uuid4())
    headers = {"Ringfence-Grant": grant, "Idempotency-Key": key}
    HTTP.post(f"{url}/charges", headers=headers, json={"reference": key}).raise_for_status()

    parts = [*(claims_of(grant)[name] for name in ("iss", "tenant", "principal")), key]
    message = b"".join(len(part).to_bytes(8, "big") + part.encode() for part in parts)
    expected = hashlib.sha256(b"ringfence/stable-key/1\n" + message).hexdigest()[:32]
    assert query(service.dsn, "SELECT key FROM charges WHERE reference = %s", key) == [expected]


def test_discovery_describes_each_route(service):
    document = HTTP.get(f"{service.url}/.well-known/ringfence-guard").json()
    routes = {
        (each["method"], re.sub(r"{\w+}", "{id}", each["path"])): (
            each["action"],
            each["versioned"],
            each["creates"],
        )
        for each in document["routes"]
    }
    assert routes["PUT", "/v1/notes/{id}"] == ("edit", True, False)
    assert routes["POST", "/v1/notes/{id}/charges"] == ("charge", False, False)
    reads = {each["path"] for each in document["reads"]}
    assert {each["read"] for each in document["routes"] if "read" in each} <= reads
