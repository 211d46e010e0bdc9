"""The console shows what a write would change, and what a run has changed."""

import hashlib
import json
import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.collisions.git_testbed import CLONE, Repository
from gateway.http_support import PENDING, Agent, result
from gateway.presets.conftest import launch as launch
from harness import wait_until
from harness.gateway import Reply

from .browser import DESKTOP, PHONE, assert_no_overflow, check_appearance
from .scenarios import approval_page, approve, button, definition, open_request, part, request_rows
from .tab import navigate
from .test_untrusted_text import MARKUP

EACH = {"scope": "notes/**", "approval": "per_operation"}
STALE = (412, "stale_version")
TIMELINE = "/ui/resources/notes/team/plan"


@pytest.fixture
def notes(upstream):
    """The upstream's texts by name."""
    texts = {"plan": "draft\n"}

    def respond(request):
        name = request.path.removeprefix("/notes/")
        if request.method == "PUT":
            texts[name] = request.body.decode()
        if name not in texts:
            return Reply(404)
        body = texts[name].encode()
        return Reply(200, body, {"ETag": f'"{hashlib.sha256(body).hexdigest()}"'})

    upstream.default = respond
    return texts


@pytest.fixture
def start(make_gateway, tenant, upstream, notes):
    """Start a gateway, and return an agent."""

    def start(unseen_changes="reject"):
        note = 'path = "/notes/{name}", resource = "notes/team/{name}"'
        gateway = make_gateway(f"""
            [upstreams.wiki]
            mode = "transparent"
            url = "{upstream.url}"
            unseen_changes = "{unseen_changes}"
            routes = [
                {{ method = "GET", {note} }},
                {{ method = "PUT", {note}, action = "replace", etag = "compare" }},
            ]""")
        return Agent(tenant, gateway, Run(tenant, name="editor"))

    return start


def put(agent, text="new\n", name="plan"):
    headers = {"Content-Type": "text/plain"}
    return agent.send("PUT", f"/wiki/notes/{name}", text.encode(), key="", headers=headers)


def read(agent):
    assert result(agent.read("/wiki/notes/plan")) == 200


def lines(scope, kind):
    return part(scope, "Changes").locator(f".{kind}")


def expect_marks(page, *labels):
    """Check the run and the text of each of the timeline's marks, in order."""
    expect(page.locator(".timeline .mark > title")).to_have_text([re.compile(label) for label in labels])


def test_a_diff_shows_the_agents_text_as_text(open_console, tenant, start, notes):
    tenant.set_rules(EACH)
    notes["plan"] = "# Plan\n\tship on Monday\nend\n"
    added = ["ship on Friday", MARKUP, "a\u202eb", "@@ refs/heads/main: FORCED, 1 dropped"]
    assert result(put(start(), "\n".join(["# Plan", *added, "end\n"]))) == PENDING

    page = open_console("/ui", "approver")
    card = open_request(page)
    expect(lines(card, "removed")).to_have_text(["-→ship on Monday"])
    expect(lines(card, "added")).to_have_text([f"+{line}".replace("\u202e", r"\u{202e}") for line in added])
    expect(lines(card, "context")).to_have_text(["# Plan", "end"])
    expect(definition(card, "Run")).to_contain_text("editor")
    for absent in (page.get_by_text("Forced push"), card.locator(".notice"), button(card, "Allow several")):
        expect(absent).to_have_count(0)
    check_appearance(page, "diff")


@pytest.mark.matrix
def test_a_long_diff_leaves_its_notice_and_the_decision_in_view(open_console, tenant, start, notes):
    tenant.set_rules(EACH | {"approval": "per_run"})
    agent, text = start(), "".join(f"{number} {'x' * 200}\n" for number in range(200))
    page = open_console(approval_page(agent.operation(put(agent, text))), "approver", "auditor")
    for scope, name in ((page, "Approve"), (page.get_by_role("dialog"), "Approve operation")):
        for size in (DESKTOP, PHONE):
            page.set_viewport_size(size)
            expect(scope.locator(".notice", has_text="The diff was cut")).to_be_in_viewport()
            expect(button(scope, name)).to_be_in_viewport(ratio=1)
            assert_no_overflow(page)
        button(scope, name).click()
    expect(page.get_by_text("The agent can proceed")).to_be_visible()
    assert (result(put(agent, text)), notes["plan"]) == (200, text)
    navigate(page, "/ui/activity?resource=notes/team/plan")
    expect(page.get_by_role("region", name="Verdict")).to_contain_text("No command executed twice")
    expect(page.get_by_text("Write needs a lookup").first).to_be_visible()
    expect(page.get_by_text("identical request")).to_have_count(0)


@pytest.mark.matrix
def test_only_a_forced_push_is_marked(open_console, tenant, request):
    tenant.set_rules(EACH | {"scope": "code/acme/*/refs/heads/main"})
    Repository(request).agent.start(f"""{CLONE}; cd work; git change third; git push
        git reset --hard HEAD~2; git change rewrite; git push --force""")
    page = open_console("/ui", "approver")
    expect(lines(open_request(page), "added")).to_contain_text(["third"])
    expect(page.locator(".destructive, .badge.danger")).to_have_count(0)
    approve(page)

    card = open_request(page, "Forced push")
    expect(request_rows(page).locator(".badge.danger")).to_have_text("Forced push")
    expect(lines(card, "destructive")).to_have_text("refs/heads/main: FORCED, 2 dropped, 1 added")
    expect(lines(card, "removed")).to_contain_text(["third", "second"])
    expect(lines(card, "added")).to_contain_text(["rewrite"])
    check_appearance(page, "forced-push")


def test_an_allowance_covers_the_request_and_the_next_writes(open_console, tenant, start):
    tenant.set_rules({"scope": "notes/**", "actions": ["replace"], "approval_after": 1})
    agent = start()
    assert [result(put(agent, name=name)) for name in "ab"] == [200, PENDING]
    page = open_console("/ui", "approver")
    button(open_request(page), "Allow several").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.locator("dd")).to_contain_text(["editor", "notes/team/**", "replace"])
    dialog.get_by_label("Objects").fill("0")
    button(dialog, "Create allowance").click()
    expect(dialog.locator("input:invalid")).to_be_focused()
    dialog.get_by_label("Objects").fill("2")
    check_appearance(page, "allowance")
    button(dialog, "Create allowance").click()
    expect(page.get_by_text("The agent can proceed")).to_be_visible()
    assert [result(put(agent, name=name)) for name in "bcd"] == [200, 200, PENDING]


@pytest.mark.matrix
def test_a_runs_page_lists_the_same_changes_as_the_cli(open_console, tenant, start, notes):
    tenant.set_rules({"scope": "notes/team/locked", "deny": True}, EACH | {"scope": "notes/team/budget"})
    agent = start("warn")
    agent.run.acquire("orders/7")
    read(agent)
    notes["plan"] = "edited by hand\n"
    assert [result(put(agent, text)) for text in "abc"] == [200] * 3
    assert [result(put(agent, name=name)) for name in ("locked", "budget")] == [(403, "forbidden"), PENDING]
    read(agent)
    assert [result(put(each)) for each in (agent.other(None), agent)] == [200, STALE]

    def printed():
        output = tenant.cluster.cli(
            "run", "changes", agent.run.id, "--output=json", token=tenant.auditor.token
        ).stdout
        return "stale_version" in output and json.loads(output)["items"]

    expected = {}
    for item in wait_until("the last rejection is audited", printed):
        times = ", ".join(filter(None, [item["action"], item["count"] > 1 and f"{item['count']} times"]))
        detail = f"({item['detail']})" if item["detail"] else ""
        expected.setdefault(item["kind"], []).append(f"{item['resource']} {times} {detail}")
    assert {kind: len(texts) for kind, texts in expected.items()} == {
        "changed": 2,
        "pending": 1,
        "rejected": 2,
        "leased": 1,
        "read": 1,
    }
    page = open_console(f"/ui/runs/{agent.run.id}", "auditor")
    for kind, texts in expected.items():
        expect(part(page, kind.title()).get_by_role("listitem")).to_have_text(texts)
    expect(page.locator(".changes")).to_have_count(len(expected))
    expect(page.get_by_text("rejections are missing")).to_have_count(0)
    check_appearance(page, "run-changes")


@pytest.mark.matrix
def test_an_approver_learns_that_a_runs_reads_are_missing(open_console, tenant):
    run = Run(tenant).acquire()
    run.claim()
    page = open_console(f"/ui/runs/{run.id}", "approver")
    expect(part(page, "Pending")).to_contain_text("deploy")
    expect(page.get_by_text("you cannot read this run's journal")).to_be_visible()


@pytest.mark.matrix
def test_the_timeline_shows_the_read_and_the_change_behind_each_conflict(open_console, start, notes):
    agent = start("warn")
    rival = agent.other(None, name="rival")
    read(agent)
    read(rival)
    assert [result(put(each)) for each in (rival, agent)] == [200, STALE]
    read(agent)
    notes["plan"] = "edited by hand\n"
    assert result(put(agent, "redone\n")) == 200

    page = open_console(TIMELINE, "auditor")
    own_read, overwrite = "editor.*Read notes/team/plan", "Overwrote a change .* from outside ringfence"
    expect_marks(page, own_read, "rival.*applied", "editor.*rejected", own_read, "Changed outside", overwrite)
    expect(page.locator(".cause-line")).to_have_count(2)
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(re.compile(overwrite))
    check_appearance(page, "timeline-conflicts")


@pytest.mark.matrix
def test_rejected_retries_show_one_outside_change(open_console, start, notes):
    agent = start()
    read(agent)
    notes["plan"] = "edited by hand\n"
    assert [result(put(agent, text)) for text in "ab"] == [STALE, STALE]
    page = open_console(TIMELINE, "auditor")
    expect(page.locator(".timeline-lanes > li")).to_contain_text(["editor", "Outside ringfence"])
    for kind in ("read", "outside"):
        expect(page.locator(f".mark.{kind}")).to_have_count(1)


@pytest.mark.long
def test_the_timeline_of_a_ref_shows_the_fetch_of_its_repository(open_console, request):
    repository = Repository(request)
    repository.agent.run(CLONE)
    repository.rival_pushes()
    assert repository.agent.attempt("cd work; git change ours; git push --force").returncode != 0
    page = open_console("/ui/resources/code/acme/app/refs/heads/main", "auditor")
    expect_marks(page, "agent.*Read code/acme/app.*git-upload-pack", "applied", "agent.*rejected")


def test_rules_show_denials_conditions_and_budgets(open_console, tenant):
    tenant.set_rules(
        {"scope": "code/acme/*/refs/heads/main", "when": ["force", "delete"], "deny": True},
        {"scope": "files/reports/**", "actions": ["delete"], "approval_after": 10},
        EACH | {"approval_after": 0},
    )
    page = open_console("/ui/policies", "approver")
    expect(page.locator("td[data-label=Actions]").first).to_contain_text("when force or delete")
    expect(page.locator("td[data-label=Approval]")).to_have_text(
        ["Denied", "Per run after 10 objects per run", "Per operation after 0 objects per run"],
        use_inner_text=True,
    )
    assert_no_overflow(page)
