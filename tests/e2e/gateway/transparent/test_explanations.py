"""The CLI explains each rejection and each blocking write."""

import json

import pytest

from harness import wait_until
from harness.gateway import DROP, Reply

from ..http_support import PENDING, operation_id, result
from .support import HELD, STALE, key


def cli(site, *args):
    role = site.tenant.orchestrator if args[0] == "resource" else site.tenant.auditor
    return site.tenant.cluster.cli(*args, token=role.token).stdout


def line(text, start):
    [found] = (each for each in text.splitlines() if each.lstrip().startswith(start))
    return found


def assert_mentions(text, *parts):
    assert [part for part in parts if part not in text] == [], text


def records(site, response, last_event):
    """Wait until an operation has a record of this event, and return all its records."""

    def find():
        found = site.tenant.auditor.items("/v1/audit", operation=operation_id(response))
        return any(record["event"] == last_event for record in found) and found

    return wait_until(f"{last_event} is audited", find)


def test_a_stale_write_is_explained_with_the_write_that_came_first(site, client, other):
    client.get("/files/a")
    first, rejected = other.put("/files/a"), client.put("/files/a")
    operation, cause = (
        site.operation(rejected),
        (other.run.id, operation_id(first), "has not seen that change"),
    )
    request = f"PUT {client.path('/files/a')}"

    shown = cli(site, "op", "show", operation["id"])
    assert_mentions(shown, request)
    assert_mentions(line(shown, "requested at"), operation["created_at"])
    assert_mentions(line(shown, "detail"), *cause)

    shown = line(cli(site, "resource", "show", site.id("/files/a")), "rejected:")
    assert_mentions(shown, operation["id"], request, client.run.id, operation["created_at"], *cause)

    [record] = (each for each in records(site, rejected, "operation.start") if each["stage"] == "rejected")
    assert (record["error"], record["run"], record["resource"]) == (
        STALE[1],
        client.run.id,
        site.id("/files/a"),
    )
    assert_mentions(record["reason"], *cause)
    assert_mentions(json.dumps(record), '"PUT"', "/{space}/files/{*name}")
    assert_mentions(cli(site, "audit", "explain", operation["id"]), "canceled", "stale_version", *cause)


@pytest.mark.matrix
def test_a_write_that_timed_out_is_explained_with_the_holder(make_site):
    site = make_site(top="limits.wait_ms = 100")
    holder, client = site.client(name="migration"), site.client()
    holder.acquire("/files/a")
    keyless, keyed = client.put("/files/a"), client.put("/files/a", headers=key("k"))
    assert result(keyless) == result(keyed) == HELD
    resource = cli(site, "resource", "show", site.id("/files/a"))
    for response, state in ((keyless, "canceled"), (keyed, "queued")):
        operation, cause = site.operation(response), (holder.run.id, "migration")
        assert operation["state"] == state
        assert_mentions(line(cli(site, "op", "show", operation["id"]), "detail"), *cause)
        assert_mentions(line(resource, f"rejected: {operation['id']}"), *cause)


@pytest.mark.matrix
def test_a_settling_write_and_the_one_behind_it_are_shown(make_site, background):
    site = make_site("settle_ms = 600000")
    client, other = site.client(), site.client()
    site.upstream.script(DROP)
    first = client.put("/manual")
    pending = background.submit(other.put, "/manual")
    waiting, blocking = site.wait_for_state("queued"), site.operation(first)
    request = f"PUT {client.path('/manual')}"

    assert blocking["settles_at"] > blocking["created_at"]
    shown = cli(site, "resource", "show", site.id("/manual"))
    times = blocking["created_at"], f"settles at {blocking['settles_at']}"
    assert_mentions(line(shown, "blocking:"), blocking["id"], "unknown", request, client.run.id, *times)
    assert_mentions(line(shown, "waiting:"), waiting["id"], request, other.run.id)
    assert_mentions(line(cli(site, "op", "show", blocking["id"]), "blocks"), times[1])
    site.resolve(first, "failed")
    assert result(pending.result()) == 200


def test_resource_show_lists_a_write_through_the_gateway(site, client):
    operation = site.operation(client.put("/files/listed"))["id"]
    assert_mentions(cli(site, "resource", "show", site.id("/files/listed")), operation, client.run.id)


def test_op_show_says_what_an_unknown_write_blocks(site, client):
    site.upstream.script(DROP, DROP, DROP)
    manual, create, settled = client.put("/manual"), client.post("/tickets"), client.put("/files/a")
    site.wait_until_settled(settled)
    for response, text in ((manual, "op resolve"), (create, "only its own retry"), (settled, "nothing")):
        assert_mentions(line(cli(site, "op", "show", operation_id(response)), "blocks"), text)
    assert_mentions(line(cli(site, "resource", "show", site.id("/manual")), "blocking:"), "op resolve")
    assert "blocking:" not in cli(site, "resource", "show", site.id("/files/a"))


def test_op_show_lists_the_further_objects(site, client):
    shown = cli(site, "op", "show", operation_id(client.post("/batch", {"ids": ["a"], "template": "b"})))
    assert_mentions(line(shown, "also writes"), site.id("/files/a"))
    assert_mentions(line(shown, "also reads"), site.id("/files/b"))


def test_audit_explain_finds_the_claim_and_the_receipt_of_a_write(site, client):
    response = client.put("/files/a")
    records(site, response, "operation.complete")
    explained = json.loads(cli(site, "audit", "explain", operation_id(response), "--output", "json"))
    assert (explained["state"], explained["claimed"]["run"]) == ("succeeded", client.run.id)
    assert len(explained["receipts"]) == 1


@pytest.mark.matrix
def test_reconcile_reports_only_the_write_that_has_no_receipt(make_site, tenant):
    site = make_site()
    tenant.set_rules({"scope": site.id("/files/gated"), "approval": "per_operation"})
    client, other = site.client(), site.client()
    client.get("/files/a")
    assert (result(other.put("/files/a")), result(client.put("/files/a"))) == (200, STALE)
    pending = client.put("/files/gated")
    assert result(pending) == PENDING
    tenant.approve(site.operation(pending))
    assert result(client.put("/files/gated")) == 200
    site.upstream.script(Reply(422), DROP, Reply(200))
    assert [result(client.put(path)) for path in ("/files/b", "/settings")] == [422, 200]
    records(site, client.post("/batch", {"ids": ["c", "d"]}), "operation.complete")
    assert "op_" not in cli(site, "audit", "reconcile")

    site.upstream.script(DROP)
    unknown = client.put("/files/c")
    site.wait_until_settled(unknown)
    site.resolve(unknown, "succeeded")
    records(site, unknown, "operation.resolve")
    report = tenant.cluster.cli("audit", "reconcile", token=tenant.auditor.token, check=False)
    assert [each["id"] for each in site.operations() if each["id"] in report.stdout] == [
        operation_id(unknown)
    ]
