"""`GET /v1/runs?name=` finds runs by a part of their name."""

from approvals.rules.tenant import Run, Tenant


def test_runs_are_found_by_a_part_of_their_name_in_any_case(tenant, cluster):
    names = ["Refund-1", "deploy", "nightly REFUND", "100% a.b", "Überweisung", "deploy", "refund-3"]
    runs = [Run(tenant, name=name) for name in names]
    Run(Tenant(cluster), name="refund of another tenant")

    def find(text, **parameters):
        return sorted(run["name"] for run in tenant.auditor.items("/v1/runs", name=text, **parameters))

    refunds = ["Refund-1", "nightly REFUND", "refund-3"]
    assert find("eFuN") == find("refund", limit=1) == refunds
    assert find("%") == find(".") == find("% A") == ["100% a.b"]
    assert find("überw") == ["Überweisung"]
    assert find("missing") == find("refund*") == []

    tenant.admin.call("POST", f"/v1/runs/{runs[0].id}/revoke", {"reason": "test"})
    assert find("refund", state="active") == refunds[1:]
