"""Intent stores that outlive a cluster, are shared by several, or are pruned."""

import os
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import Cluster
from harness.gateway import Reply


@pytest.fixture(scope="module")
def second_cluster(tmp_path_factory, binaries):
    with closing(Cluster(tmp_path_factory.mktemp("second"), binaries, 1)) as cluster:
        yield cluster.start()


@pytest.fixture
def production(second_cluster):
    with ringfence.Client(second_cluster.urls, Tenant(second_cluster).orchestrator.token) as client:
        yield client


@pytest.fixture
def store(tmp_path):
    return ringfence.IntentStore(tmp_path / "intents")


@pytest.fixture
def keys():
    """The key of each call that reached the function."""
    return []


@pytest.fixture
def deploy(store, keys):
    def call(client, env, version, slot="T-1"):
        @client.once("release/{env}", "deploy", slot=slot, store=store)
        def deploy(env, version):
            keys.append(ringfence.current_attempt().key)
            if version == "hangs":
                raise TimeoutError
            return f"deployed {version} to {env}"

        return deploy(env, version)

    return call


def test_other_command_on_another_cluster_is_independent(client, production, deploy, store, keys):
    for _ in range(2):
        assert deploy(client, "staging", "1.0") == "deployed 1.0 to staging"
        assert deploy(production, "prod", "2.0") == "deployed 2.0 to prod"
    assert len(keys) == len(set(keys)) == 2
    assert store.prune(0) == 2


@pytest.mark.parametrize("version", ["1.0", "hangs"])
def test_same_command_on_another_cluster_runs_and_records_nothing(client, production, deploy, keys, version):
    with suppress(TimeoutError):
        deploy(client, "prod", version)
    with pytest.raises(ringfence.Conflict, match="one store per cluster") as raised:
        deploy(production, "prod", version)
    assert raised.value.code == "store_mismatch"
    assert len(keys) == 1 and list(production.operations()) == []


def test_other_principal_replays_only_the_same_command(cluster, tenant, client, deploy, keys):
    deploy(client, "prod", "1.0")
    with ringfence.Client(cluster.urls, cluster.role("orchestrator", "renamed", tenant.name).token) as other:
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            deploy(other, "prod", "2.0")
        assert deploy(other, "prod", "1.0") == "deployed 1.0 to prod"
    with ringfence.Client(cluster.urls, Tenant(cluster).orchestrator.token) as stranger:
        with pytest.raises(ringfence.Conflict, match="another cluster or tenant"):
            deploy(stranger, "prod", "1.0")
        assert list(stranger.operations(state="succeeded")) == []
    assert len(keys) == 1


def test_store_replays_after_the_cluster_has_retired_the_key(client, connect, relay, deploy, store):
    deploy(client, "prod", "1.0")
    retired = Reply(422, {"error": "key_retired", "category": "gone", "status": 422})
    relay.before = lambda request: retired if request.path == "/v1/operations" else None
    assert deploy(connect(url=relay.url), "prod", "1.0") == "deployed 1.0 to prod"
    assert relay.to("/v1/operations")


def test_prune_removes_only_old_slots_with_a_known_outcome(client, deploy, store, keys):
    assert store.prune(0) == 0
    deploy(client, "prod", "1.0", "old")
    for slot in ("resolved", "unknown"):
        with pytest.raises(TimeoutError):
            deploy(client, "prod", "hangs", slot)
    client.resolve_operation(next(client.operations(key=keys[1]))["id"], "succeeded", evidence="checked")
    deploy(client, "prod", "hangs", "resolved")
    own_key = store.key("for create_operation")
    (store.directory / "notes.ending").touch()
    for file in store.directory.iterdir():
        os.utime(file, (0, 0))
    deploy(client, "prod", "1.0", "recent")

    assert store.prune(timedelta(days=1)) == 2
    assert store.key("for create_operation") == own_key and (store.directory / "notes.ending").exists()
    deploy(client, "prod", "1.0", "recent")
    with pytest.raises(ringfence.OutcomeUnknown):
        deploy(client, "prod", "hangs", "unknown")
    assert len(keys) == 4
    assert deploy(client, "prod", "2.0", "old") == "deployed 2.0 to prod"


@pytest.mark.parametrize("removed", [1, 2])
def test_interrupted_prune_still_replays(client, deploy, store, keys, monkeypatch, removed):
    deploy(client, "prod", "1.0")
    unlink, allowed = Path.unlink, iter(range(removed))

    def unlink_then_fail(path, missing_ok=False):
        if next(allowed, None) is None:
            raise OSError("interrupted")
        unlink(path, missing_ok)

    with monkeypatch.context() as patch, pytest.raises(ringfence.Error, match="failed to prune"):
        patch.setattr(Path, "unlink", unlink_then_fail)
        store.prune(0)
    assert deploy(client, "prod", "1.0") == "deployed 1.0 to prod" and len(keys) == 1
    assert store.prune(0) == 1
    assert [file.name for file in store.directory.iterdir()] == ["prune.lock"]
