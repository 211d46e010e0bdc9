"""A run's `allow` list and authority limit the operations that it can create, change and read."""

import pytest

from harness.api import HTTP

from .tenant import ARTIFACT, GATED, RELEASE, Run, outcome

README = "docs/readme"
OUTSIDE = (403, "outside_allowance")


@pytest.fixture
def limited(tenant):
    return Run(tenant, allow=[README], authority="propose")


def test_a_run_cannot_block_a_resource_outside_its_allow_list(tenant, limited):
    tenant.set_rules(GATED | {"one_at_a_time": True})
    assert outcome(limited.try_claim()) == OUTSIDE
    assert Run(tenant).claim()["outcome"] == "created"


@pytest.mark.parametrize(
    ("limits", "expected"),
    [
        ({"allow": [README], "authority": "propose"}, OUTSIDE),
        ({"allow": [README]}, OUTSIDE),
        ({"authority": "propose"}, (403, "forbidden")),
    ],
    ids=str,
)
def test_a_limited_run_cannot_cancel_the_approved_operation_of_a_sibling(tenant, limits, expected):
    operation = Run(tenant).acquire().claim()
    tenant.approve(operation)
    assert outcome(Run(tenant, **limits).post(operation, "cancel")) == expected
    assert tenant.state(operation) == "queued"


def test_a_proposing_run_cannot_supersede_the_approval_of_a_sibling(tenant):
    operation = Run(tenant).claim(expected_version="1")
    tenant.approve(operation)
    Run(tenant, authority="propose").try_claim(operation["key"], expected_version="2")
    assert tenant.state(operation) == "queued"


def test_a_proposing_run_can_cancel_its_own_operation(tenant, limited):
    operation = limited.claim(resource=README)
    assert outcome(limited.post(operation, "cancel")) == 200
    assert tenant.state(operation) == "canceled"


def test_commands_and_results_outside_the_allow_list_are_hidden(tenant, limited):
    run = Run(tenant).acquire()
    operation = run.claim(business_key="rollout-7")
    tenant.approve(operation)
    run.start(operation)
    run.complete(operation, result={"body": "private result"})
    run.claim()
    own = limited.claim(resource=README, command={})

    def listed(path):
        return [item["id"] for item in limited.api.call("GET", path)["items"]]

    assert outcome(limited.api.send("GET", f"/v1/operations/{operation['id']}")) == OUTSIDE
    assert outcome(limited.api.send("GET", f"/v1/approvals/{operation['approval']}")) == OUTSIDE
    assert listed("/v1/operations") == [own["id"]]
    for query in (
        f"key={operation['key']}",
        "business_key=rollout-7",
        f"resource={RELEASE}",
        f"run={run.id}",
    ):
        assert listed(f"/v1/operations?{query}") == []
    assert listed("/v1/approvals") == []
    assert outcome(limited.try_claim(operation["key"], business_key="rollout-7")) == OUTSIDE
    assert "private result" not in limited.try_claim(resource=README, business_key="rollout-7").text


def test_the_watch_stream_hides_commands_outside_the_allow_list(tenant, limited):
    with HTTP.stream("GET", f"{limited.api.urls[0]}/v1/watch", headers=limited.api.headers) as response:
        Run(tenant).claim()
        own = limited.claim(resource=README, command={})
        lines = response.raise_for_status().iter_lines()
        while own["id"] not in (line := next(lines)):
            assert ARTIFACT["artifact"] not in line
