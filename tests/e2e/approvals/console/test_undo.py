"""A run's page shows the plan of `run undo`."""

import json

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import Agent, result

from .browser import check_appearance
from .history import ORDER, audited, receipt
from .scenarios import button
from .tab import navigate
from .test_changes import lines, put
from .test_changes import notes as notes
from .test_untrusted_text import MARKUP

LABELS = {
    "restore": "Restore",
    "delete": "Delete",
    "as_before": "Already as before",
    "changed": "Changed since",
    "irreversible": "Cannot be undone",
}


def show_plan(page):
    section = page.get_by_role("region", name="Undo")
    button(section, "Show preview").click()
    return section


def test_a_runs_page_shows_the_same_plan_as_the_cli(open_console, tenant, make_gateway, upstream, notes):
    note = 'path = "/notes/{name}", resource = "notes/team/{name}"'
    gateway = make_gateway(f"""
        [upstreams.wiki]
        mode = "transparent"
        url = "{upstream.url}"
        record_earlier_states = true
        routes = [
            {{ method = "GET", {note} }},
            {{ method = "PUT", {note}, action = "replace" }},
            {{ method = "DELETE", {note}, action = "delete" }},
        ]""")
    agent = Agent(tenant, gateway, Run(tenant, name="editor"))
    rival, run = agent.other(None, name="rival"), agent.run.id
    notes.update(same=f"{MARKUP}\n", shared="old\n", large="x" * 100_000)
    for name in ("plan", "new", "same", "shared", "large"):
        assert result(put(agent, f"{MARKUP}\n", name)) == 200
    assert result(put(rival, name="shared")) == 200
    receipt(tenant, agent.run.acquire(ORDER), "completed", ORDER)

    def cli(*args):
        return tenant.cluster.cli("run", *args, "--output=json", token=tenant.orchestrator.token).stdout

    cli("revoke", run, "--reason=mistake")
    audited(tenant, "run.revoke")
    events = map(json.loads, cli("undo", run, "--gateway", gateway.url).splitlines())
    plan = [event for event in events if event["event"] == "planned"]
    assert sorted(item["verdict"] for item in plan) == sorted([*LABELS, "irreversible"])

    page = open_console(f"/ui/runs/{run}", "approver", "auditor")
    section = show_plan(page)
    entries = section.get_by_role("listitem")
    expect(entries).to_have_count(len(plan))
    for item in plan:
        entry = entries.filter(has=page.get_by_role("link", name=item["resource"]))
        reason = f": {item['reason']}" if "reason" in item else ""
        expect(entry.locator("p").first).to_have_text(f"{LABELS[item['verdict']]} {item['resource']}{reason}")
        expect(lines(entry, "diff-line")).to_have_text(
            [line for line in item.get("diff", []) if line[0] != "@"]
        )
    expect(lines(section, "removed").first).to_have_text(f"-{MARKUP}")
    expect(section.get_by_role("link", name="rival")).to_have_attribute("href", f"/ui/runs/{rival.run.id}")
    expect(section.locator("code")).to_have_text([f"ringfence run undo {run} --apply"])
    expect(section.locator(".notice, .hint")).to_have_count(0)
    check_appearance(page, "run-undo")


@pytest.mark.matrix
def test_the_plan_of_an_active_run_loads_on_request_and_skips_empty_pages(open_console, tenant):
    run, cursors = Run(tenant).id, []
    # Only a run that has used a gateway has a plan.
    call = {"id": "op_1", "state": "succeeded", "resource": "notes/a", "command": {"$gateway": None}}
    pages = {"": (["a"], "1"), "1": ([], "2"), "2": (["b"], None)}

    def respond(route):
        cursors.append(route.request.url.partition("cursor=")[2])
        names, cursor = pages[cursors[-1]]
        items = [{"resource": f"notes/{name}", "verdict": "delete"} for name in names]
        route.fulfill(json={"items": items, "next_cursor": cursor})

    page = open_console("/ui/runs", "admin")
    page.route(f"**/runs/{run}/undo*", respond)
    operations = {"items": [call | {"action": "replace", "created_at": "2027-01-05T16:00:00Z"}]}
    page.route(f"**/v1/operations?run={run}*", lambda route: route.fulfill(json=operations))
    navigate(page, f"/ui/runs/{run}")
    expect(button(page, "Show preview")).to_be_visible()
    assert cursors == []
    section = show_plan(page)
    expect(section.get_by_role("listitem")).to_have_text(["Delete notes/a"])
    button(section, "Next").click()
    expect(section.get_by_role("listitem")).to_have_text(["Delete notes/b"])
    for text in (f"ringfence run revoke {run}", "may lack writes", "Only approvers see the diffs"):
        expect(section).to_contain_text(text)
