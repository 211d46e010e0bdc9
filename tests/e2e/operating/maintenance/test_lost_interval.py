"""Freezes and writes between a backup and its restore."""

import json
import re

import pytest

from approvals.rules.tenant import Run, Tenant
from gateway.http_support import is_replay, result

from .doctor import Doctor
from .restores import restore


def test_freeze_holds_every_tenants_retries_until_it_is_lifted(own, make_agent, upstream, backup):
    own.start()
    agents = [make_agent(tenant=Tenant(own)) for _ in range(2)]
    own.cli("cluster", "backup", backup)
    assert result(agents[0].create("lost")) == 201

    restore(own, backup, "--keep-tokens")

    first, second = (agent.other() for agent in agents)
    assert [agent.create("lost").status_code for agent in (first, second)] == [403, 403]
    assert len(upstream.writes) == 1
    assert "restore" in own.cli("gateway", "status", token=first.tenant.admin.token).stdout
    Doctor.of(own).wait("freeze", "warn", "frozen", first.tenant.name)
    assert Run(first.tenant).acquire("other/scope").lease["frozen"]
    refused = own.cli("gateway", "unfreeze", token=first.tenant.admin.token, check=False)
    assert refused.returncode and "`ringfence unfreeze`" in refused.stderr
    outputs = [own.cli("unfreeze", token=first.tenant.admin.token).stdout for _ in range(2)]
    assert outputs[0].startswith("unfrozen: all agents (") and outputs[1] == "there was no freeze to lift\n"
    assert [agent.create("new").status_code for agent in (first, second)] == [201, 403]


@pytest.mark.long
def test_freeze_outlasts_new_tokens_and_a_restart(own, node, make_agent, backup):
    tenant = Tenant(own.start())
    own.cli("cluster", "backup", backup)
    restore(own, backup, "--freeze")
    node.kill()
    node.start().wait_ready()
    tenant.orchestrator = own.role("orchestrator", tenant=tenant.name)

    assert make_agent(tenant=tenant).create().status_code == 403


@pytest.mark.matrix
def test_a_restore_warns_that_it_lifts_a_later_freeze(own, node, make_agent, backup):
    agent = make_agent(tenant=Tenant(own.start()))
    taken = re.search(r"taken at ([^\s,]+)", own.cli("cluster", "backup", backup).stderr)[1]
    own.cli("gateway", "freeze", token=agent.tenant.admin.token)

    messages = restore(own, backup, "--keep-tokens", "--freeze=false")

    assert all(
        part in messages for part in (taken, "warning", "gateways stopped", "again", str(node.data_dir))
    ), messages
    assert result(agent.other().create()) == 201


@pytest.mark.matrix
def test_reconcile_ignores_replays_from_before_the_backup(own, make_agent, upstream, backup):
    tenant = Tenant(own.start())
    agent = make_agent(tenant=tenant)

    def succeed_without_a_receipt(key):
        run = Run(tenant).acquire()
        operation = run.claim(key)
        run.start(operation)
        run.complete(operation)
        return operation["id"]

    assert result(agent.create("gateway")) == 201
    succeed_without_a_receipt("before")
    own.cli("cluster", "backup", backup)
    restore(own, backup, "--keep-tokens", "--freeze=false")

    assert is_replay(agent.other().create("gateway")) and len(upstream.writes) == 1
    after = succeed_without_a_receipt("after")
    assert [Run(tenant).acquire().claim(key)["state"] for key in ("before", "after")] == ["succeeded"] * 2
    own.cli("gateway", "freeze", token=tenant.admin.token)
    agent.wait_for_record("gateway.freeze")

    report = own.cli("audit", "reconcile", "--output", "json", token=tenant.auditor.token, check=False)
    assert [each["operation"] for each in json.loads(report.stdout)["differ"]] == [after]


def test_a_shared_run_does_not_silently_start_again(own, make_gateway, upstream, backup):
    tenant = Tenant(own.start())
    config = f'[upstreams.code]\npreset = "git"\nurl = "{upstream.url}"\nhosts = ["git.test"]'
    gateway = make_gateway(config, tenant=tenant)

    def join(name):
        options = ["--gateway", gateway.url, "--join", name]
        return own.cli("exec", *options, "--", "true", token=tenant.orchestrator.token, check=False)

    assert join("old").returncode == 0
    own.cli("cluster", "backup", backup)
    restore(own, backup, "--keep-tokens")

    first = join("old")
    assert first.returncode != 0 and "read again" in first.stderr, first.stderr
    assert [join(name).returncode for name in ("old", "new")] == [0, 0]
