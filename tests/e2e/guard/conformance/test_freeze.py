"""A freeze stops agents' writes at every guard, and they continue afterwards."""

import json
from uuid import uuid4

import pytest

from guard.sql.support import claims_of
from harness import wait_until
from harness.api import HTTP

from .deployment import outcome
from .services import Service, services

pytestmark = services()


@pytest.fixture
def follower(service, cluster, tmp_path, cleanup):
    """A second replica, which follows the cluster. `service` has only its keys, like one that is cut off."""
    (tmp_path / "profile.json").write_text(json.dumps({"format": 1, "urls": cluster.urls}))
    (token := tmp_path / "target.token").write_text(cluster.role("target").token)
    follower = Service(service.name, tmp_path, service.dsn, cluster.urls)
    follower.start(RINGFENCE_DIR=str(tmp_path), TOKEN_FILE=str(token))
    cleanup.callback(follower.process.kill)
    return follower


def is_frozen(response):
    return outcome(response) == "503 busy" and "frozen (drill)" in response.json()["detail"]


def test_a_freeze_stops_earlier_renewed_and_new_grants(service, follower, cluster, cleanup):
    run, admin = cluster.run(), cluster.role("admin")
    done, early, late, outside, last = (uuid4().hex for _ in range(5))
    leases = {id: run.acquire(f"note/{id}", ttl_ms=600_000) for id in (done, early, outside, last)}

    def put(replica, id, lease, condition=("If-None-Match", "*")):
        headers = [("Ringfence-Grant", lease["grant"]), ("Idempotency-Key", id), condition]
        return HTTP.put(f"{replica.url}/v1/notes/{id}", headers=headers, json={"text": id})

    def renew(id):
        return run.call("POST", f"/v1/leases/{leases[id]['id']}/renew", {})

    def freeze(probed, *scopes):
        cluster.cli("freeze", "--reason=drill", *scopes, token=admin.token)
        # The version is wrong, so that no write passes before the event arrives.
        probe = follower, probed, leases[probed], ("If-Match", '"99"')
        wait_until("the guard has the freeze", lambda: is_frozen(put(*probe)), 10)

    wait_until("the guard has its keys", lambda: put(follower, done, leases[done]).is_success)
    cleanup.callback(cluster.cli, "unfreeze", token=admin.token)
    freeze(early, *(f"--scope=note/{id}/**" for id in (done, early, late)))
    leases[late] = run.acquire(f"note/{late}", ttl_ms=600_000)

    for id, lease in ((early, renew(early)), (late, leases[late])):
        assert is_frozen(put(follower, id, lease)) and is_frozen(put(service, id, lease))
        assert claims_of(lease["grant"])["exp"] < 1000, "this stops a guard of an earlier release"
    assert put(follower, done, renew(done)).is_success, "the retry of a finished write gets its response"
    assert put(follower, outside, leases[outside]).is_success

    freeze(last)
    cluster.cli("unfreeze", token=admin.token)
    assert [outcome(put(follower, id, renew(id))) for id in (early, late, last)] == ["ok"] * 3
