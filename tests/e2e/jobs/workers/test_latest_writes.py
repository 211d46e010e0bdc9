"""One command says which jobs have changed a row."""

import json

from approvals.rules.tenant import Tenant

from .plain_worker import Worker, assign

ROW = "invoice/7"


def test_resource_show_lists_the_latest_writes(cluster):
    team = Tenant(cluster)
    target = cluster.role("target", "shop", team.name)
    worker = Worker(team, assign(team, "reprice", ROW))
    for version in range(1, 12):
        change = {"resource": ROW, "kind": "edited", "columns": ["invoices.total"], "version": str(version)}
        receipt = {"stage": "completed", "resource": "order/1", "run": worker.id, "changes": [change]}
        assert target.send("POST", "/v1/audit", receipt).status_code == 204

    shown = cluster.cli("resource", "show", ROW, token=team.orchestrator.token).stdout
    writes = [line for line in shown.splitlines() if "edited invoices.total" in line]
    assert len(writes) == 10 and "reprice" in writes[0] and "(version 11)" in writes[0]
    assert f"ringfence.edits_of('{ROW}')" in shown

    older = ["audit", "list", "--resource", ROW, "--event", "target.receipt"]
    assert " ".join(older) in shown
    records = json.loads(cluster.cli(*older, "--output=json", token=team.auditor.token).stdout)["items"]
    assert [record["event"] for record in records] == ["target.receipt"] * 11

    assert "latest_writes" not in worker.api.call("GET", f"/v1/resources/{ROW}?latest_writes=1")
    assert team.auditor.send("GET", f"/v1/resources/{ROW}?latest_writes=101").status_code == 400
