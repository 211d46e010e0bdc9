"""The example services and plans work under the example policies."""

import re

import pytest

from harness import REPOSITORY

from .tenant import ARTIFACT, CREATE, RELEASE, Run
from .workflow import Write, execute

EXAMPLES = REPOSITORY / "examples"
POLICIES = EXAMPLES / "policy/policies.yaml"
NEED_APPROVAL = {"payments", "releases"}
WRITES = {
    "files": ("file/a", Write("PUT", "/v1/files/a", {"text": "a"}, CREATE)),
    "groups": (
        "group/a",
        Write("PUT", "/v1/groups/a/members", {"members": ["ann"]}, CREATE),
        Write("POST", "/v1/groups/a/members", {"member": "zoe"}),
    ),
    "notification-policy": (
        "notification-policy/a",
        Write("PUT", "/v1/notification-policies/a", {"destinations": [], "severity": "low"}, CREATE),
        Write("PATCH", "/v1/notification-policies/a", {"severity": "high"}, {"If-Match": '"1"'}),
        Write("DELETE", "/v1/notification-policies/a", None, {"If-Match": '"2"'}),
    ),
    "payments": (
        "payment/a",
        Write("POST", "/v1/payments", {"order": "a", "amount_minor": 1250}),
        Write("POST", "/v1/payments/a/capture"),
        Write("POST", "/v1/payments/a/refunds", {"instruction": "r-1", "amount_minor": 250}),
    ),
    "releases": (RELEASE, Write("PUT", "/v1/releases/prod-eu", ARTIFACT, CREATE)),
    "tickets": (
        "ticket-queue/a",
        Write("POST", "/v1/queues/a/tickets", {"source": "alerts", "source_event_id": "7", "title": "disk"}),
    ),
}


@pytest.mark.parametrize("name", sorted(file.stem for file in EXAMPLES.glob("*.rs")))
def test_every_write_of_an_example_service_succeeds(cluster, tenant, make_target, name):
    cluster.cli("policy", "put", POLICIES, "--if-match", 1, token=tenant.admin.token)
    resource, *writes = WRITES[name]
    target = make_target(name, follow=True)
    run = Run(tenant).acquire(resource, ttl_ms=60_000, max_hold_ms=60_000)
    for write in writes:
        approval = execute(tenant, run, target, write)
        assert bool(approval) == (name in NEED_APPROVAL)
        assert not approval or approval.get("statement") is None


@pytest.mark.parametrize("plan", sorted(EXAMPLES.glob("plan/*.yaml")), ids=lambda plan: plan.stem)
def test_the_scopes_of_an_example_plan_can_be_leased(binaries, plan):
    entries = re.findall(r"scope: (\S+), mode: (\w+)", plan.read_text())
    assert entries
    for scope, mode in entries:
        binaries.cli("policy", "check", POLICIES, "--lease", f"{scope}:{mode}", "--max-hold", "60s")


@pytest.mark.matrix
@pytest.mark.parametrize("name", sorted(WRITES.keys() - NEED_APPROVAL))
def test_collide_can_lease_the_resources_that_need_no_approval(cluster, tenant, make_target, name):
    cluster.cli("policy", "put", POLICIES, "--if-match", 1, token=tenant.admin.token)
    args = ("collide", EXAMPLES / f"collide/{name}.yaml", "--target", make_target(name).url)
    result = cluster.cli(*args, "--scenario", "stale-fence", token=tenant.orchestrator.token, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
