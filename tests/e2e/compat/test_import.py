"""`ringfence op import` keeps the slots of each release's intent stores from running again."""

import enum
import hashlib
import json

import pytest
import ringfence
from ringfence.fingerprint import fingerprint

from harness import REPOSITORY, Api
from harness.api import HTTP

from .releases import oldest_and_newest, only
from .sdks import SDKS, run_agent

LAST_WITH_STORES = "0.1.9"


def run_import(cluster, token, store):
    """Return the outcome of each slot."""
    listing = json.loads(cluster.cli("--output", "json", "op", "import", store, token=token).stdout)
    return {row["slot"]: row["outcome"] for row in listing["items"]}


@pytest.fixture
def token(expected):
    return expected["tokens"]["default"]["orchestrator"]


@pytest.fixture
def cluster(stored, expected):
    """A node of the test's own, because all stores have the same slots. Its policy lists its scopes."""
    admin = Api(stored.start().urls, expected["tokens"]["default"]["admin"])
    current = admin.send("GET", "/v1/policies")
    policy = current.json() | {"registered": [*current.json()["registered"], "imported/slots/**"]}
    headers = admin.headers | {"If-Match": current.headers["ETag"]}
    HTTP.put(f"{admin.urls[0]}/v1/policies", json=policy, headers=headers).raise_for_status()
    return stored


@oldest_and_newest("python-intents.tar.xz")
@pytest.mark.parametrize("sdk", SDKS)
def test_imported_slots_replay_in_the_current_sdk(sdk, cluster, token, release, tmp_path):
    store = release.unpack(f"{sdk}-intents.tar.xz", tmp_path) / "store"
    first = json.loads((tmp_path / "results.json").read_text())
    assert first["executed"] == ["größer", "large", "failed", "crashed"]

    for _ in range(2):
        outcomes = run_import(cluster, token, store)
        assert [outcomes[f"deploy/{slot}"] for slot in first["executed"]] == [
            "succeeded",
            "succeeded",
            "failed",
            "unknown",
        ]
    replayed = {slot: first["outcomes"][slot] for slot in ("größer", "large")}
    assert run_agent(sdk, REPOSITORY, Api(cluster.urls, token)) == {
        "outcomes": replayed | {"failed": "Failed", "crashed": "OutcomeUnknown"},
        "executed": [],
    }


@only(LAST_WITH_STORES)
def test_slots_of_another_cluster_become_unknown_and_a_bad_store_is_reported(make_cluster, release, tmp_path):
    cluster = make_cluster(1)
    orchestrator = cluster.role("orchestrator")
    python, typescript = (release.unpack(f"{sdk}-intents.tar.xz", tmp_path / sdk) / "store" for sdk in SDKS)

    def failure(store):
        result = cluster.cli("op", "import", store, token=orchestrator.token, check=False)
        assert result.returncode != 0
        return result.stdout + result.stderr

    corrupt = python / f"{'0' * 64}.ending"
    corrupt.write_text("{")
    assert corrupt.name in failure(python) and orchestrator.items("/v1/operations") == []
    assert "has no slots" in failure(tmp_path / "missing")

    corrupt.unlink()
    assert set(run_import(cluster, orchestrator.token, python).values()) == {"unknown", "not_started"}
    called = run_agent("python", REPOSITORY, orchestrator)
    assert (called["executed"], set(called["outcomes"].values())) == ([], {"OutcomeUnknown"})
    assert "outside this store" in failure(typescript)


class Reason(enum.Enum):
    LATE = "late"


def import_result(cluster, token, store, slot, command, body):
    """Import a store with one slot that has succeeded."""
    identity = Api(cluster.urls, token).call("GET", "/.well-known/jwks.json")["cluster"]
    record = {
        "format": 1,
        "slot": slot,
        "value": {"state": "succeeded", "result": {"body": body}},
        "binding": {"cluster": identity, "tenant": "default", "command": command},
    }
    name = hashlib.sha256(json.dumps(slot).encode()).hexdigest()
    (store / f"{name}.ending").write_text(json.dumps(record))
    assert run_import(cluster, token, store) == {slot: "succeeded"}


@pytest.mark.matrix
@only(LAST_WITH_STORES)
def test_slot_whose_result_is_too_large_for_the_cluster_does_not_run_again(cluster, token, tmp_path):
    command = fingerprint("", "app/large", "export", {"day": 7})
    import_result(cluster, token, tmp_path, "export/7", command, "x" * 300_000)

    with ringfence.Client(cluster.urls, token) as client:

        @client.once("app/large", "export", slot="{day}")
        def export(day: int) -> str:
            return "new"

        with pytest.raises(ringfence.Gone):
            export(7)


@pytest.mark.matrix
@only(LAST_WITH_STORES)
def test_slot_with_an_enum_is_found_under_the_name_that_its_store_had(cluster, token, tmp_path):
    command = fingerprint("", "app/enum", "refund", {"order": 7, "reason": "late"})
    import_result(cluster, token, tmp_path, "refund/7-Reason.LATE", command, "stored")

    with ringfence.Client(cluster.urls, token) as client:

        @client.once("app/enum", "refund", slot="{order}-{reason}")
        def refund(order: int, reason: Reason) -> str:
            return "new"

        assert [refund(order, Reason.LATE) for order in (7, 8)] == ["stored", "new"]


@oldest_and_newest("mcp-gateway-intents.tar.xz")
def test_tasks_of_the_rust_agent_are_listed(opened, token, release, tmp_path):
    notebook = release.unpack("notebook.tar.xz", tmp_path) / "notebook"
    outcomes = run_import(opened, token, notebook)
    assert outcomes["finished"] == "succeeded" and outcomes["queued"] in ("queued", "canceled")

    intents = release.unpack("mcp-gateway-intents.tar.xz", tmp_path) / "intents"
    assert run_import(opened, token, intents) == {"object": "succeeded", "text": "succeeded"}
