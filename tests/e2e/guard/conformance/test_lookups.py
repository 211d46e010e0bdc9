"""A lookup reports the writes that a service has, and no write that it reports as absent can follow."""

import base64
import json
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from guard.sql.support import claims_of
from harness import Api, wait_until
from harness.api import HTTP

from .database import query
from .deployment import outcome, stalled
from .services import services

pytestmark = services()

ABSENT = {"fenced": True, "records": {}}
WAITERS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()"


class Job:
    """The requests about one note, whose ID is also the idempotency key."""

    def __init__(self, service, run):
        self.id, self.run, self.lease = uuid.uuid4().hex, run, None
        self.url = f"{service.url}/v1/notes/{self.id}"

    def take(self, mode="exclusive", scope=None, run=None):
        """End the current lease, and return the grant of a new one."""
        if self.lease:
            self.run.call("DELETE", f"/v1/leases/{self.lease['id']}")
        self.run = run or self.run
        self.lease = self.run.acquire(scope or f"note/{self.id}", mode)
        return self.lease["grant"]

    def put(self, grant):
        headers = {"Ringfence-Grant": grant, "Idempotency-Key": self.id, "If-None-Match": "*"}
        return HTTP.put(self.url, headers=headers, json={"text": "long " * 30})

    def look_up(self, grant, path="", **members):
        lookup = json.dumps({"method": "PUT", "keys": [self.id, "unused"]} | members)
        return HTTP.get(self.url + path, headers={"Ringfence-Grant": grant, "Ringfence-Lookup": lookup})

    def record(self, grant, path="", **members):
        [(key, record)] = self.look_up(grant, path, **members).json()["records"].items()
        assert key == self.id
        # A service with read positions returns the write's position even without its response.
        if [name for name, _ in record.get("headers") or []] == ["ringfence-read-position"]:
            del record["headers"]
        return {name: value for name, value in record.items() if value is not None}


@pytest.fixture(scope="package")
def run(cluster):
    return cluster.run()


@pytest.fixture(scope="package", autouse=True)
def expiring_grant(run):
    """One grant for all services, so that only the first waits for its expiry."""
    return run.acquire(f"note/{uuid.uuid4()}", ttl_ms=1000)["grant"]


@pytest.fixture
def job(service, run):
    return Job(service, run)


def test_write_is_found_at_the_guard_that_made_it(job):
    written, grant = job.put(job.take()), job.take()
    found, guard_id = job.look_up(grant), written.headers["ringfence-guard"]
    assert re.fullmatch(r"[A-Za-z0-9._-]+", guard_id)
    assert found.headers["ringfence-guard"] == job.put(grant).headers["ringfence-guard"] == guard_id
    assert (found.headers["ringfence-outcome"], found.headers["cache-control"]) == ("lookup", "no-store")
    assert job.record(grant) == {"state": "succeeded", "status": 201}
    assert HTTP.get(job.url).json()["edits"] == 1


def test_every_guard_names_a_database_alike(service, job):
    [expected] = query(service.dsn, "SELECT guard_id FROM ringfence.describe_database()")
    assert job.put(job.take()).headers["ringfence-guard"] == expected


def test_external_effect_is_found(job):
    headers = {"Ringfence-Grant": job.take(), "Idempotency-Key": job.id}
    charged = HTTP.post(f"{job.url}/charges", headers=headers, json={"reference": "a"})
    found = job.look_up(job.take(), "/charges", method="POST")
    assert found.headers["ringfence-guard"] == charged.headers["ringfence-guard"]
    assert (found.json()["fenced"], found.json()["records"][job.id]["state"]) == (True, "succeeded")


def test_absent_write_is_rejected_when_it_arrives_late(job):
    # The second path has no GET route.
    for method, path in (("PUT", ""), ("POST", "/form")):
        earlier, later = job.take(), job.take()
        assert job.look_up(later, path, method=method).json() == ABSENT
        assert outcome(job.put(earlier)) == "409 stale_fence"
    assert outcome(job.put(later)) == "ok"


def test_lookup_waits_for_an_open_write(service, job):
    earlier, later = job.take(), job.take()
    with ThreadPoolExecutor() as pool, stalled(service.dsn, "edits", job.id) as wait_stalled:
        written = pool.submit(job.put, earlier)
        wait_stalled()
        found = pool.submit(job.record, later)
        wait_until("the lookup waits", lambda: found.done() or query(service.dsn, WAITERS))
    assert (outcome(written.result()), found.result()["state"]) == ("ok", "succeeded")


def test_response_is_returned_only_within_the_grant(job):
    written = job.put(job.take())
    for scope in (f"note/{job.id}", f"note/{job.id}/**"):
        record = job.record(job.take(scope=scope), responses=True)
        assert base64.b64decode(record["body"], validate=True) == written.content
        headers = dict(record["headers"])
        assert headers["etag"] == written.headers["etag"]
        assert [name for name in headers if name.startswith("ringfence-")] in ([], ["ringfence-version"])
    for scope in (f"note/{job.id[:-1]}/**", f"note/{job.id}/part"):
        assert job.record(job.take(scope=scope), responses=True) == {"state": "succeeded", "status": 201}


def test_keys_of_another_principal_are_absent(cluster, job):
    assert outcome(job.put(job.take())) == "ok"
    other = cluster.role("orchestrator", "other").call("POST", "/v1/runs", {"name": "test"})
    assert job.look_up(job.take(run=Api(cluster.urls, other["token"])), responses=True).json() == ABSENT


def test_optimistic_grant_finds_writes_but_does_not_fence(job):
    earlier, later = job.take("optimistic"), job.take("optimistic")
    assert job.look_up(later).json() == {"fenced": False, "records": {}}
    assert outcome(job.put(earlier)) == "ok"
    assert job.record(later)["state"] == "succeeded"


def test_an_undeclared_route_is_fenced_only_if_agents_cannot_write_to_it(job):
    grant = job.take()
    for method, path in (("POST", ""), ("DELETE", ""), ("PUT", "/form"), ("PUT", "/none"), ("", "")):
        found = job.look_up(grant, path, method=method)
        assert found.status_code < 500
        if "ringfence-outcome" in found.headers and found.json()["fenced"]:
            assert method, "a lookup without a method has no route"
            write = HTTP.request(method, job.url + path, headers={"Ringfence-Grant": grant}, json={})
            assert write.status_code in (403, 404, 405), (method, path)


def test_bad_headers_are_rejected_and_fence_nothing(job):
    earlier, grant = job.take(), job.take()
    for members in ({"keys": ["a"] * 51}, {"keys": "a"}, {"keys": [1]}, {"method": 1}, {"responses": "no"}):
        assert outcome(job.look_up(grant, **members)) == "400 invalid_precondition", members
    for text in ("", "{", "{}", "null", "[" * 2000):
        found = HTTP.get(job.url, headers={"Ringfence-Grant": grant, "Ringfence-Lookup": text})
        assert outcome(found) == "400 invalid_precondition", text

    without_grant = HTTP.get(job.url, headers={"Ringfence-Lookup": '{"method": "PUT", "keys": []}'})
    assert outcome(without_grant) == "428 precondition_required"
    assert outcome(job.look_up(grant[:-8])) == "401 unauthenticated"
    assert outcome(job.put(earlier)) == "ok"


def test_keys_at_the_limits(job):
    grant = job.take()
    for keys in ([], ["a"] * 50, ['"\\,{}%s']):
        assert job.look_up(grant, keys=keys).json() == ABSENT
    for key in ("\0", "\ud800"):
        assert outcome(job.look_up(grant, keys=[key])) in ("ok", "400 invalid_precondition")


def test_expired_grant_is_rejected(job, expiring_grant):
    wait_until("the guard's leeway ends", lambda: time.time() > claims_of(expiring_grant)["exp"] + 5)
    assert outcome(job.look_up(expiring_grant)) == "409 grant_expired"
