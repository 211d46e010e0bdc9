"""A service stays correct when its database or its cluster loses history."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import wait_until

from .database import query
from .deployment import PYTHON, RUST, TYPESCRIPT, Note, each_language, outcome, stalled


class LostHistory:
    """Writes before a backup, writes after it, and the checks once the latter are lost."""

    def __init__(self, deployment):
        self.deployment = deployment
        self.former = deployment.acquire("edited")
        self.kept = deployment.write(self.former, Note("edited"))

    def continue_after_backup(self):
        deployment = self.deployment
        deployment.release(self.former)
        self.lost = []
        for note in (self.kept, Note("created")):
            lease = deployment.acquire(note.id)
            self.lost.append(deployment.write(lease, note))
            deployment.release(lease)
        assert outcome(deployment.charge("paid")) == "ok"

    def assert_harmless(self):
        deployment = self.deployment
        deployment.wait_fenced(self.former, "edited")
        for restored, lost in zip((self.kept, Note("created")), self.lost, strict=True):
            lease = deployment.acquire(lost.id)
            current = deployment.write(lease, restored)
            assert outcome(deployment.put(lease, lost)) == "412 stale_version"
            assert deployment.read(lost.id) == current
            assert lost.version < current.version < 2**31
        assert outcome(deployment.charge("paid")) == "ok"
        assert deployment.charges() == ["paid"]


@each_language(PYTHON)
def test_reseed_after_a_restore_rejects_lost_versions_and_all_earlier_grants(deployment):
    history, bystander = LostHistory(deployment), deployment.acquire("unwritten")
    dump = deployment.database.dump()
    history.continue_after_backup()

    deployment.service.process.kill()
    deployment.database.restore(dump)
    deployment.start_service(reseed=True)

    assert outcome(deployment.put(bystander, Note("unwritten"))) == "409 stale_fence"
    history.assert_harmless()


@pytest.mark.matrix
@each_language(RUST)
def test_reseed_after_a_partial_restore_fails_with_the_remedy(deployment):
    note = deployment.write(lease := deployment.acquire("edited"), Note("edited"))
    deployment.service.process.kill()
    deployment.database.restore(deployment.database.dump("--exclude-schema=ringfence"))

    with pytest.raises(AssertionError, match="accept_partial_restore"):
        deployment.start_service(reseed=True)

    query(deployment.database.dsn, "SELECT ringfence.accept_partial_restore()")
    deployment.start_service(reseed=True)
    assert outcome(deployment.put(lease, note)) == "409 stale_fence"


@pytest.mark.matrix
@each_language(RUST)
def test_reseed_after_a_promotion_rejects_lost_versions(deployment):
    history = LostHistory(deployment)
    replica = deployment.database.lagging_replica()
    history.continue_after_backup()

    deployment.service.process.kill()
    deployment.database.fail_over(replica)
    deployment.start_service(reseed=True)

    history.assert_harmless()


@each_language(TYPESCRIPT)
def test_database_protects_itself_after_a_failover(deployment):
    history, survivor = LostHistory(deployment), deployment.acquire("other")
    other = deployment.write(survivor, Note("other"))
    replica = deployment.database.lagging_replica()
    history.continue_after_backup()

    deployment.database.fail_over(replica)

    assert deployment.put(history.former, history.kept).status_code in (409, 503)
    assert deployment.put(survivor, other).status_code == 503
    deployment.write(survivor, other)
    history.assert_harmless()


def crash_during_charge(deployment, key):
    with ThreadPoolExecutor() as pool, stalled(deployment.provider, "charges", key) as wait_stalled:
        pool.submit(deployment.charge, key)
        wait_stalled()
        deployment.service.process.kill()
    wait_until("the provider has charged", lambda: key in deployment.charges())


@pytest.mark.matrix
@each_language(RUST)
def test_recreated_cluster_charges_again_only_after_a_discard(deployment):
    assert outcome(deployment.charge("paid")) == "ok"
    crash_during_charge(deployment, "unsettled")

    deployment.replace_cluster()
    deployment.issue_tokens()
    deployment.start_service()

    advice = re.compile(r"SELECT ringfence\.decide_cluster\([^)]*'adopt'\)")
    adopt = wait_until("the guard logs its advice", lambda: advice.search(deployment.service.process.stderr))
    for key in ("paid", "unsettled"):
        assert outcome(deployment.charge(key)) == "409 outcome_unknown"
    assert outcome(deployment.charge("new")) == "ok"

    query(deployment.database.dsn, adopt[0])
    wait_until("the effect is listed", lambda: deployment.get("/v1/unknown").json() == ["unsettled"])
    assert deployment.charge("paid").json() == {"reference": "paid"}
    assert outcome(deployment.charge("unsettled")) == "409 outcome_unknown"
    assert deployment.charges() == ["new", "paid", "unsettled"]

    query(deployment.database.dsn, adopt[0].replace("adopt", "discard"))
    assert deployment.get("/v1/unknown").json() == []
    assert outcome(deployment.charge("paid")) == "ok"
    assert deployment.charges().count("paid") == 2
