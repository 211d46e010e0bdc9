"""An export has all acknowledged records of the auditor's tenant, and none of another tenant."""

import pytest

from approvals.rules.tenant import Run, Tenant, outcome

from .exports import decrypt, export, records


@pytest.fixture(scope="module")
def tenants(cluster):
    tenants = Tenant(cluster), Tenant(cluster)
    for tenant in tenants:
        Run(tenant).acquire(f"job/{tenant.name}")
    return tenants


def test_an_export_includes_the_request_just_before_it(cluster, tenants, tmp_path):
    tenant = tenants[0]
    # Twice, because a periodic tree head could cover one job by chance.
    for name in ("first", "second"):
        cluster.cli("lease", "exec", "--scope", f"job/{name}", "--", "true", token=tenant.orchestrator.token)
        listed = tenant.auditor.call("GET", f"/v1/audit?resource=job/{name}")["items"]
        exported = records(cluster, export(cluster, tenant.auditor, tmp_path / name))
        assert listed
        assert {record["seq"] for record in listed} <= {record["seq"] for record in exported}


def test_the_audit_key_reveals_no_other_tenant(cluster, tenants, tmp_path):
    for own, other in (tenants, reversed(tenants)):
        exported = str(records(cluster, export(cluster, own.auditor, tmp_path / own.name)))
        assert f"job/{own.name}" in exported
        assert other.name not in exported


def test_only_the_operator_can_export_all_tenants(cluster, tenants, tmp_path):
    exported = records(cluster, export(cluster, cluster.operator, tmp_path / "all", "--all-tenants"))
    assert {record.get("resource") for record in exported} >= {f"job/{tenant.name}" for tenant in tenants}
    for api in (tenants[0].auditor, tenants[0].admin):
        assert outcome(api.send("GET", "/v1/cluster/audit/export")) == (403, "forbidden")


def test_a_record_cannot_be_hidden_by_redacting_it_afterwards(cluster, tenants, tmp_path):
    own, other = (export(cluster, tenant.auditor, tmp_path / tenant.name) for tenant in tenants)
    seq = next(record["seq"] for record in records(cluster, own) if record.get("tenant") == tenants[0].name)
    lines = own.read_text().splitlines(keepends=True)
    redacted = other.read_text().splitlines(keepends=True)[seq]
    assert len(redacted) < len(lines[seq])
    lines[seq] = redacted
    own.write_text("".join(lines))
    assert cluster.binaries.cli("audit", "verify", own, check=False).returncode == 1
    assert decrypt(cluster, own).returncode == 1
