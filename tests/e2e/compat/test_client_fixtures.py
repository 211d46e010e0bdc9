"""The current build reads each release's guard databases, step digests and signed tokens."""

import sqlite3
import time
from contextlib import closing

import jwt
import pytest

from harness import REPOSITORY, Api, wait_until

from . import client_frames
from .clock import SOON_AFTER_S
from .dumps import as_left_by, restore_dump
from .releases import PREVIOUS, RELEASES, matrix_since, oldest_and_newest, only
from .sdks import SDKS, run_worker
from .state import assert_preserved, stable
from .targets import APPROVED, SLED, TARGETS, SledService, assert_statement_admits_write


@pytest.fixture
def cluster(opened):
    return opened


def unexpired(cluster, token, now=None):
    """Sign the same claims with current times: a guard checks them against its own clock."""
    claims, now = jwt.decode(token, options={"verify_signature": False}), now or int(time.time())
    claims |= {name: value for name, value in {"iat": now, "exp": now + 600}.items() if name in claims}
    key = (cluster.directory / "signing.pem").read_text()
    return jwt.encode(claims, key, "EdDSA", jwt.get_unverified_header(token))


@pytest.mark.matrix_except(f"{RELEASES[0]}-*", f"{PREVIOUS}-*")
@pytest.mark.parametrize("store", TARGETS)
def test_a_guard_keeps_its_fences_and_keys(
    store, cluster, expected, make_service, postgres, tmp_path, release
):
    if store == "sqlite":
        db = tmp_path / "guard.sqlite"
        db.write_bytes(release.read_bytes("guard.sqlite.xz"))
        with closing(sqlite3.connect(db)) as connection:
            # A guard replays a response only within its retention period.
            connection.executescript(
                f"UPDATE ringfence_operations SET ended_unix_ms = {int(time.time() * 1000)}"
            )
    else:
        db = as_left_by(postgres, release, "guard.sql.xz")
    target, writes = TARGETS[store], release.read_json("guard-writes.json")[store]
    stale, current = (unexpired(cluster, writes[name]["lease"]["grant"]) for name in ("stale", "current"))
    service = make_service(target.example, cluster, db=db)

    target.assert_stale(service, stale)
    target.assert_replayed(service, current, writes["current"])
    assert target.write(service, current).is_success
    run = Api(cluster.urls, expected["tokens"]["default"]["holder"])
    etag = target.write_under_new_lease(service, run, writes["current"])["etag"]
    target.assert_stale(service, current)
    if store == "postgres":
        assert int(etag.strip('"')) > release.read_json("guard-writes.json").get("version_floor", 0)


@oldest_and_newest("guard.sled.tar.xz")
def test_a_sled_guard_keeps_its_fences_and_keys(recent, expected, release, cleanup, tmp_path):
    db, tokens = release.unpack("guard.sled.tar.xz", tmp_path) / "sled", expected["tokens"]["default"]
    writes = release.read_json("guard-writes.json")["sled"]
    stale, current = (
        unexpired(recent, writes[name]["lease"]["grant"], SOON_AFTER_S) for name in ("stale", "current")
    )
    service = SledService(recent, db, tokens["target"])
    service.env |= recent.nodes[0].env
    cleanup.callback(service.kill)
    assert service.start().get(SLED.path).headers["etag"] == writes["current"]["etag"]

    SLED.assert_stale(service, stale)
    SLED.assert_replayed(service, current, writes["current"])
    if release.level < 17:
        # The stored grant names no version of the policies, so it must be renewed first.
        assert SLED.write(service, current).status_code == 503
        path = f"/v1/leases/{writes['current']['lease']['id']}/renew"
        current = Api(recent.urls, tokens["holder"]).call("POST", path, {})["grant"]
    assert SLED.write(service, current).is_success
    SLED.write_under_new_lease(service, Api(recent.urls, tokens["holder"]), writes["current"])
    SLED.assert_stale(service, current)


@matrix_since("0.1.0")
def test_receipts_in_an_old_outbox_are_delivered(cluster, make_service, postgres, release):
    target, auditor = TARGETS["postgres"], cluster.role("auditor")
    db = restore_dump(postgres, release, "guard.sql.xz")
    make_service(target.example, cluster, "--token", cluster.role("target").token, db=db)
    written = {write["etag"] for write in release.read_json("guard-writes.json")["postgres"].values()}

    def delivered():
        records = auditor.call("GET", f"/v1/audit?resource={target.resource}")["items"]
        return written <= {record.get("resulting_etag") for record in records}

    wait_until("the audit journal has the receipts", delivered)
    if unsigned := release.read_json("guard-writes.json").get("unsigned_receipt"):
        records = wait_until(
            "it has the unsigned one too",
            lambda: auditor.items("/v1/audit", resource=unsigned["resource"], event="target.receipt"),
        )
        assert_preserved(unsigned, records[0])


@matrix_since("0.1.0")
def test_credentials_grants_and_statements_are_accepted(cluster, make_service, postgres, release):
    signed = release.read_json("signed-tokens.json")
    Api(cluster.urls, signed["credential"]).acquire("app/new")
    question = {"grant": signed["grant"], "resource": APPROVED.resource, "action": "deploy"}
    assert cluster.role("target").call("POST", "/v1/verify", question)["allowed"]
    service = make_service(APPROVED.example, cluster, db=postgres.create_database())
    grant, statement = (unexpired(cluster, signed[name]) for name in ("grant", "statement"))
    assert_statement_admits_write(service, signed["key"], grant, statement)


@matrix_since("0.1.4")
@pytest.mark.parametrize("sdk", SDKS)
def test_an_sdk_skips_the_finished_steps_of_a_job(sdk, cluster, expected, release):
    first = release.read_json("sdk-steps.json")[sdk]
    orchestrator = Api(cluster.urls, expected["tokens"]["default"]["orchestrator"])
    assert first["executed"] == ["plain", "nested"]
    assert run_worker(sdk, REPOSITORY, orchestrator) == first | {"executed": []}


@only(PREVIOUS.version)
def test_client_frames_get_the_same_responses(cluster, release):
    exchanges = release.read_json("client-frames.json")
    new = client_frames.exchange(cluster.urls[0], [bytes.fromhex(each["sent"]) for each in exchanges])
    old = [bytes.fromhex(each["response"]) for each in exchanges]
    decode = client_frames.decode_response
    assert_preserved([stable(decode(payload)) for payload in old], [decode(payload) for payload in new])
