"""The console explains why a write through a transparent upstream was rejected, and what blocks it."""

import re

import httpx
import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import PENDING, Agent, result
from harness import wait_until
from harness.gateway import DROP, Reply

from .browser import PHONE, assert_no_overflow, check_appearance
from .scenarios import approval_page, button, definition, part, unknown_rows
from .tab import navigate
from .test_untrusted_text import ESCAPED, INVISIBLE, MARKUP

NOTE = "/wiki/notes/plan"
RESOURCE = "notes/team/plan"
PAGE = f"/ui/resources/{RESOURCE}"
ROUTE = "PUT /wiki/notes/{name}"


@pytest.fixture
def start(make_gateway, tenant, upstream, cleanup):
    """Start a gateway, and return a function that makes agents without a lease."""

    def start(options="", put="", wait_ms=60_000):
        note = 'path = "/notes/{name}"\nresource = "notes/team/{name}"'
        gateway = make_gateway(f"""
            limits.wait_ms = {wait_ms}
            [upstreams.wiki]
            mode = "transparent"
            url = "{upstream.url}"
            {options}
            [[upstreams.wiki.routes]]
            method = "GET"
            {note}
            [[upstreams.wiki.routes]]
            method = "PUT"
            {note}
            action = "replace"
            timeout_ms = 120000
            {put}
            [[upstreams.wiki.routes]]
            method = "POST"
            path = "/notes"
            resource = "notes/team"
            action = "create"
            creates = true
            [[upstreams.wiki.routes]]
            method = "POST"
            path = "/notes/{{name}}/merge"
            resource = "notes/team/{{name}}"
            action = "merge"
            also = [
                {{ resource = "notes/team/{{/remove/*}}", kind = "write" }},
                {{ resource = "notes/templates/{{/template}}", kind = "read" }},
            ]
        """)
        # A request can be held while several pages load.
        gateway.client = cleanup.enter_context(httpx.Client(timeout=120, trust_env=False))
        return lambda name: Agent(tenant, gateway, Run(tenant, name=name))

    return start


def put(agent, text="new", key=""):
    return agent.send("PUT", NOTE, {"text": text}, key=key)


def listed(agent, role):
    def find():
        writes = agent.tenant.auditor.call("GET", f"/v1/resources/{RESOURCE}").get("writes", [])
        return [write for write in writes if write["role"] == role]

    return wait_until(f"a write is {role}", find)[0]


def entry(page, role):
    entries = page.get_by_role("list", name="Gateway writes").get_by_role("listitem")
    return entries.filter(has=page.locator(".badge", has_text=role))


def time_of(scope, value):
    return scope.locator(f'time[datetime="{value}"]').first


def notice(scope):
    return scope.locator(".notice")


def open_operation(page, operation):
    navigate(page, f"/ui/operations/{operation}")


def timeline(page):
    navigate(page, PAGE)
    button(page, "Table").click()
    return page.get_by_role("table", name="Timeline").locator("tbody tr")


def expect_no_blocking(scope):
    expect(scope).not_to_contain_text(re.compile("block|wait", re.IGNORECASE))


@pytest.mark.matrix
def test_a_stale_write_is_explained_with_its_request_and_time(open_console, start):
    new_agent = start()
    reader, writer = new_agent("reader"), new_agent("writer")
    assert [result(each) for each in (reader.read(NOTE), put(writer))] == [200, 200]
    assert result(put(reader)) == (412, "stale_version")
    write, cause = listed(reader, "rejected"), f'{writer.run.id} "writer" wrote {RESOURCE} at'

    page = open_console(PAGE, "auditor")
    expect(entry(page, "Rejected")).to_contain_text(re.compile(f"PUT {NOTE}.*Cause: {cause}.*reader"))
    expect(time_of(entry(page, "Rejected"), write["requested_at"])).to_be_visible()
    explanation = f"Write rejected ({ROUTE}): {cause}"
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(explanation)

    entry(page, "Rejected").get_by_title(write["operation"]).click()
    expect(notice(page)).to_contain_text(re.compile(f"based on a stale read.*{cause}"))
    expect(part(page, "Request")).to_contain_text(f"PUT {NOTE}")
    expect(definition(page, "Cancel reason")).to_have_text("stale_read")
    page.get_by_role("link", name="Audit records").click()
    expect(page.get_by_role("region", name="Verdict")).to_contain_text("0 replays and 1 rejection")
    expect(page.get_by_role("row").filter(has_text="Write rejected")).to_contain_text(
        f"{ROUTE} · reason: {cause}"
    )


@pytest.mark.matrix
def test_a_waiting_write_shows_its_blocker_and_is_not_a_retry(open_console, start, upstream, background):
    new_agent = start()
    first, second = new_agent("first"), new_agent("second")
    gate = upstream.hold(200)
    sent = background.submit(put, first)
    blocking = listed(first, "blocking")
    queued = background.submit(put, second, "newer")
    waiting = listed(second, "waiting")

    page = open_console(PAGE, "auditor")
    expect(entry(page, "Blocking")).to_contain_text(re.compile(f"PUT {NOTE}.*being sent.*first"))
    expect(entry(page, "Waiting")).to_contain_text(re.compile(f"PUT {NOTE}.*not been sent.*second"))
    navigate(page, "/ui/leases")
    for scope, write in ((".blocker-head", blocking), (".blocked", waiting)):
        expect(page.locator(scope)).to_contain_text(f"PUT {NOTE}")
        expect(time_of(page.locator(f"{scope} .write-summary"), write["requested_at"])).to_be_visible()
    open_operation(page, waiting["operation"])
    expect(notice(page)).to_contain_text("This write waits")
    expect(entry(page, "Blocking").get_by_title(blocking["operation"])).to_be_visible()

    gate.set()
    assert [result(each.result(30)) for each in (sent, queued)] == [200, 200]
    rows = timeline(page)
    expect(rows.filter(has_text="Target applied the write")).to_have_count(2)
    expect(rows.filter(has_text=f"Automatic lease for {ROUTE}")).to_contain_text(
        [re.compile(r"second.*fence \d+ after waiting; ended"), re.compile(r"first.*fence \d+; ended")]
    )
    expect(rows).to_have_count(4)
    navigate(page, f"/ui/activity?operation={waiting['operation']}")
    expect(page.get_by_role("region", name="Verdict")).to_contain_text(re.compile("Executed once.*0 replays"))


@pytest.mark.matrix
def test_a_settled_write_is_not_described_as_blocking(open_console, start, upstream):
    agent = start("settle_ms = 1000")("agent")
    upstream.script(DROP, DROP)
    lost = [put(agent), agent.send("POST", "/wiki/notes", {}, key="")]
    wait_until("both settle", lambda: all(agent.operation(each).get("is_settled") for each in lost))

    page = open_console("/ui/unknown", "approver")
    for at, text in enumerate(["It settled at", "It creates a new object"]):
        unknown_rows(page).nth(at).click()
        expect(page.get_by_role("article")).to_contain_text(text)
        expect_no_blocking(page.get_by_role("main"))
    for operation in map(agent.operation, lost):
        open_operation(page, operation["id"])
        expect(notice(page)).to_contain_text("other writes proceed")
        button(page, "Resolve").click()
        expect(notice(page.get_by_role("dialog"))).to_contain_text("Other writes already proceed")
        expect_no_blocking(page.locator("body"))
    navigate(page, PAGE)
    expect(page.get_by_text("No run holds or awaits")).to_be_visible()
    writes = page.get_by_role("list", name="Gateway writes")
    expect(writes).to_contain_text("It holds back only its own retry")
    expect_no_blocking(writes)


@pytest.mark.matrix
def test_an_unknown_write_shows_when_it_settles(open_console, start, upstream):
    agent = start("settle_ms = 600000")("agent")
    upstream.script(DROP)
    operation = agent.operation(put(agent))
    page = open_console(PAGE, "approver", "auditor")
    expect(time_of(entry(page, "Blocking"), operation["settles_at"])).to_be_visible()
    check_appearance(page, "transparent-blocking")
    open_operation(page, operation["id"])
    expect(
        time_of(page.get_by_role("region", name="What it blocks"), operation["settles_at"])
    ).to_be_visible()
    check_appearance(page, "transparent-unknown")


@pytest.mark.matrix
def test_a_resent_write_that_still_blocks_can_be_resolved(open_console, start, upstream):
    new_agent = start(put="repeatable = true")
    first, second = new_agent("first"), new_agent("second")
    upstream.script(Reply(503))
    assert result(put(first)) == 200
    assert result(put(second, "other")) == (409, "outcome_unknown")

    page = open_console(PAGE, "approver", "auditor")
    expect(entry(page, "Blocking")).to_contain_text(
        re.compile("A resend succeeded.*until an approver resolves")
    )
    open_operation(page, listed(first, "blocking")["operation"])
    expect(notice(page)).to_contain_text("blocks different writes until it is resolved")
    button(page, "Resolve").click()
    expect(page.get_by_role("radio")).to_have_count(1)
    page.get_by_label("Succeeded").check()
    page.get_by_label("Evidence").fill("the upstream is idle")
    button(page, "Resolve operation").click()
    expect(notice(page)).to_have_count(0)
    assert result(put(second, "other")) == 200
    page.get_by_role("link", name="Audit records").click()
    expect(page.get_by_role("region", name="Verdict")).to_contain_text("The gateway started 2 attempts")


@pytest.mark.matrix
def test_waiting_for_an_identical_request_is_not_a_retry(open_console, start, upstream, background):
    agent = start()("agent")
    gate = upstream.hold(200)
    requests = [background.submit(put, agent) for _ in range(2)]
    page = open_console(f"/ui/activity?resource={RESOURCE}", "auditor")
    expect(page.get_by_text("Write waits for an identical request").first).to_be_visible()
    gate.set()
    assert [result(each.result(30)) for each in requests] == [200, 200]
    rows = timeline(page)
    expect(rows.filter(has_text="Target applied the write")).to_have_count(2)
    expect(rows).to_have_count(4)


@pytest.mark.matrix
def test_the_lease_of_an_approved_write_is_on_the_timeline(open_console, start):
    agent = start('approval = "writes"')("agent")
    agent.approve(put(agent))
    assert result(put(agent)) == 200
    rows = timeline(open_console(PAGE, "auditor"))
    expect(rows.filter(has_text=f"Automatic lease for {ROUTE}")).to_have_count(1)


@pytest.mark.parametrize(
    "key", ["", pytest.param("mine", marks=pytest.mark.matrix)], ids=["keyless", "keyed"]
)
def test_a_rejection_quotes_the_holder_as_text(open_console, start, key):
    new_agent = start(wait_ms=100)
    new_agent(MARKUP + INVISIBLE).run.acquire(RESOURCE)
    agent = new_agent("late")
    assert result(put(agent, key=key)) == (503, "write_set_conflict")
    cause = f'"{MARKUP}{ESCAPED}" has held {RESOURCE}'

    page = open_console(PAGE, "auditor", viewport=PHONE)
    expect(entry(page, "Rejected")).to_contain_text(cause)
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(cause)
    expect(page.locator("main img, main b")).to_have_count(0)
    assert_no_overflow(page)
    if key:
        check_appearance(page, "transparent-rejection")
    open_operation(page, listed(agent, "rejected")["operation"])
    expect(notice(page)).to_contain_text(cause)
    expect(notice(page)).to_contain_text("It stays queued" if key else "had no effect")
    expect(page.locator("main img, main b")).to_have_count(0)
    assert_no_overflow(page)
    if key:
        check_appearance(page, "transparent-rejected-operation")


@pytest.mark.matrix
def test_a_write_to_an_unreachable_upstream_is_a_rejection(open_console, start, upstream):
    agent = start()("agent")
    upstream.close()
    assert put(agent).is_server_error
    detail = listed(agent, "rejected")["detail"]
    page = open_console(PAGE, "auditor")
    expect(entry(page, "Rejected")).to_contain_text(detail.replace("`", ""))
    expect(page.get_by_role("list", name="Explanations")).to_contain_text(
        f"Write rejected ({ROUTE}): {detail}"
    )


def request_merge(start):
    agent = start('approval = "writes"')("agent")
    response = agent.send("POST", f"{NOTE}/merge", {"remove": ["old", "older"], "template": "memo"}, key="")
    assert result(response) == PENDING, response.text
    return agent.operation(response)


def expect_resources(scope):
    expect(definition(scope, "Resource")).to_have_text(RESOURCE)
    expect(definition(scope, "Also writes").get_by_role("link")).to_have_text(
        ["notes/team/old", "notes/team/older"]
    )
    expect(definition(scope, "Also reads")).to_have_text("notes/templates/memo")


@pytest.mark.matrix
def test_an_approver_sees_every_resource(open_console, start):
    operation = request_merge(start)
    page = open_console("/ui", "approver")
    for path in ("/ui", f"/ui/operations/{operation['id']}", approval_page(operation)):
        navigate(page, path)
        expect_resources(page.get_by_role("main"))
    button(page, "Approve").click()
    expect_resources(page.get_by_role("dialog"))


def test_a_request_cannot_be_approved_before_its_resources_are_shown(open_console, start):
    operation = request_merge(start)
    page = open_console("/ui/runs", "approver")
    page.route(f"**/v1/operations/{operation['id']}", lambda route: route.abort())
    navigate(page, approval_page(operation))
    expect(page.get_by_role("main")).to_contain_text("further resources of this request could not be loaded")
    expect(button(page, "Approve")).to_be_disabled()
    page.unroute(f"**/v1/operations/{operation['id']}")
    button(page, "Approve").click()
    expect_resources(page.get_by_role("dialog"))
    button(page, "Approve operation").click()
    expect(notice(page.get_by_role("main"))).to_contain_text("Approved by")
