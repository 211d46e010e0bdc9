"""An approver sees what a gateway operation will send, and what is not shown."""

import re
from contextlib import closing
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import APPROVAL, FORM, JSON, PENDING, TICKETS, result
from gateway.real.sshd import KeyPair
from gateway.tools.hosts import RawHost
from gateway.tools.support import STDIO, Mock
from harness import reserve_port

from .browser import PHONE, assert_no_overflow, check_appearance
from .scenarios import approval_page, button, definition, open_request, part, pending, request_rows
from .tab import navigate
from .test_untrusted_text import ESCAPED, INVISIBLE, MARKUP

HASH = re.compile("[0-9a-f]{64}")
HIDDEN = "Hidden fields: sent, but not shown"
SELECTED = "Fields that the route selects"
PAYOUT = b'{"amount":990000,"rate":10.10,"to":{"account":123456789012345678901,"name":"Ann"}}'
PAYOUT_FIELDS = [
    ["/amount", "990000"],
    ["/rate", "10.10"],
    ["/to/account", "123456789012345678901"],
    ["/to/name", '"Ann"'],
]


def rows(scope, label="Fields"):
    table = part(scope, label)
    expect(table).to_be_visible()
    return [row.locator("th, td").all_text_contents() for row in table.get_by_role("row").all()]


def warnings(scope):
    return scope.locator(".notice.warning")


@pytest.fixture
def review(open_console):
    """Return the inbox's card for a response that awaits approval."""

    def review(response, **options):
        assert result(response) == PENDING, response.text
        return open_request(open_console("/ui", "approver", **options))

    return review


@pytest.fixture
def request_ssh(make_gateway, tenant):
    """Request a command on a host that is never contacted, because the command awaits approval."""
    config = f"""
        [upstreams.web1]
        mode = "explicit"
        url = "ssh://agent@127.0.0.1:{reserve_port()}"
        auth = {{ type = "ssh_key", secret_file = "key" }}
        host_key = "{KeyPair().public}"
        {APPROVAL}
        [upstreams.web1.commands.move]
        argv = ["mv", "{{from}}", "{{to}}"]
        params = {{ from = "string", to = "string" }}
        resource = "hosts/web1/releases"
        user = "root"
    """
    gateway, run = make_gateway(config, {"key": KeyPair().private}), Run(tenant).acquire("hosts/web1/**")
    return lambda arguments: gateway.request(run.api, "POST", "/web1/commands/move", arguments)


@pytest.mark.matrix
def test_every_page_leads_with_the_effect_and_shows_the_whole_request(open_console, make_agent, upstream):
    agent = make_agent(APPROVAL, create='description = "Pay out"\nquery = ["mode"]\nheaders = ["x-account"]')
    response = agent.send("POST", f"{TICKETS}?mode=instant", PAYOUT, headers=JSON | {"X-Account": "acct_7"})
    operation = agent.operation(response)
    page = open_console("/ui", "approver")

    def expect_request(scope):
        expect(scope.locator(".effect")).to_contain_text(re.compile("Pay out.*990000"))
        expect(scope.locator(".effect, .verbatim, .pairs").first).to_have_class("effect")
        expect(part(scope, "Request")).to_contain_text(
            f"POST {upstream.url}/projects/ops/tickets?mode=instant"
        )
        assert rows(scope) == PAYOUT_FIELDS
        assert ["x-account", "acct_7"] in rows(scope, "Headers")
        expect(warnings(scope)).to_have_count(0)
        assert not HASH.search(scope.inner_text())
        scope.get_by_text("Hashes and raw command").click()
        assert operation["fingerprint"] in scope.inner_text()
        assert operation["command"]["$gateway"]["body_sha256"] in scope.inner_text()

    for path in ("/ui", f"/ui/operations/{operation['id']}", approval_page(operation)):
        navigate(page, path)
        expect_request(page.get_by_role("main"))
    button(page, "Approve").click()
    expect_request(page.get_by_role("dialog"))


@pytest.mark.matrix
def test_show_names_the_hidden_fields_and_flags_the_missing(review, make_agent):
    agent = make_agent(APPROVAL, create='show = ["/transfer/amount", "/reference"]')
    card = review(agent.create(body=b"transfer[amount]=990000&iban=DE44", headers=FORM))
    assert rows(card) == [["transfer[amount]", "990000"]]
    expect(part(card, HIDDEN).get_by_role("listitem")).to_have_text(["iban"])
    expect(warnings(card).get_by_role("listitem")).to_have_text(["/reference"])
    expect(part(card, SELECTED)).to_have_count(0)
    assert "DE44" not in card.text_content()
    check_appearance(card.page, "gateway-approval")


@pytest.mark.matrix
def test_the_inbox_marks_and_filters_requests_with_warnings(open_console, make_agent):
    agent = make_agent(APPROVAL, create='show = ["/title"]')
    agent.create("complete")
    agent.create("lacking", body={"other": 1})
    page = open_console("/ui", "approver")
    listed = request_rows(page)
    expect(listed).to_contain_text(["tickets/ops", "Warning"])
    expect(listed.first).not_to_contain_text("Warning")
    page.get_by_label("With warnings").check()
    expect(listed).to_have_count(1)
    expect(warnings(page.get_by_role("article"))).to_contain_text("lacks 1 field")


def test_a_shortened_request_has_a_warning_and_keeps_the_selected_fields(review, make_agent):
    agent = make_agent(APPROVAL, create='show = ["/script"]')
    padding = {"y" * 40 + str(number): number for number in range(200)}
    card = review(agent.create(body={"script": "x" * 13_000 + "; drop everything"} | padding), viewport=PHONE)
    expect(warnings(card)).to_contain_text("shortened")
    expect(part(card, SELECTED)).to_contain_text("; drop everything")
    assert_no_overflow(card.page)


@pytest.mark.matrix
def test_an_upload_shows_its_size_and_type(review, make_agent):
    upload = ("PUT", "/tracker/projects/ops/files/logs.zip", b"\xff" * 300_000)
    card = review(make_agent(APPROVAL).send(*upload, headers={"Content-Type": "application/zip"}))
    expect(definition(card, "Body size")).to_have_text("293.0 KiB (300,000 bytes)")
    expect(definition(card, "Body type")).to_have_text("application/zip")
    expect(warnings(card)).to_contain_text("not shown")
    button(card, "Approve").click()
    expect(warnings(card.page.get_by_role("dialog"))).to_contain_text("not shown")


@pytest.mark.matrix
def test_a_text_body_keeps_its_lines(review, make_agent):
    body = f"first\n{MARKUP}{INVISIBLE}"
    card = review(make_agent(APPROVAL).create(body=body.encode(), headers={"Content-Type": "text/plain"}))
    assert part(card, "Body").locator("pre").text_content() == f"first\n{MARKUP}{ESCAPED}"


@pytest.mark.matrix
def test_ssh_shows_the_host_account_and_command_line(review, request_ssh):
    card = review(request_ssh({"from": "/srv/r1", "to": "/srv/old"}))
    expect(card.locator(".effect")).to_contain_text(re.compile("mv /srv/r1 /srv/old.* as root"))
    expect(definition(card, "Host")).to_contain_text("127.0.0.1")
    expect(definition(card, "Account")).to_have_text("root")
    expect(part(card, "Command line").locator("pre")).to_have_text("mv /srv/r1 /srv/old")


def test_a_tool_call_shows_the_tool_its_description_and_its_arguments(
    open_console, tenant, make_gateway, tmp_path
):
    with closing(Mock(tmp_path / "server", STDIO)) as server:
        server.change_tool("write", description=MARKUP)
        gateway = make_gateway(server.table(f"{APPROVAL}\nmcp.reply_ms = 2000"))
        RawHost(f"{gateway.url}/notes/mcp", Run(tenant).api.token, True).call("write", path="a")
    card = open_console("/ui", "approver").get_by_role("article")
    expect(card.locator(".effect")).to_contain_text("Call write on notes with path a")
    expect(definition(card, "Tool")).to_have_text("write")
    assert part(card, "Description from the server").locator("pre").text_content() == MARKUP
    assert rows(card, "Arguments") == [["/path", '"a"']]


@pytest.mark.matrix
def test_right_to_left_arguments_are_drawn_in_the_order_sent(review, request_ssh):
    letters = ["\u05d0", "\u05d1"]
    card = review(request_ssh({"from": letters[0], "to": letters[1]}))
    left_edges = """(element, letters) => letters.map((letter) => {
        const nodes = document.createTreeWalker(element, NodeFilter.SHOW_TEXT), range = new Range();
        while (!nodes.nextNode().data.includes(letter));
        const at = nodes.currentNode.data.indexOf(letter);
        range.setStart(nodes.currentNode, at);
        range.setEnd(nodes.currentNode, at + 1);
        return range.getBoundingClientRect().left;
    })"""
    for element in (card.locator(".effect"), part(card, "Command line")):
        source, destination = element.evaluate(left_edges, letters)
        assert source < destination


def test_names_and_values_cannot_pass_for_labels(review, make_agent):
    hostile = MARKUP + INVISIBLE
    fields = {
        "Account": "nobody",
        "Effect": "none\nHost web1",
        hostile: hostile,
        "a, b" + hostile: "",
        "n": "",
    }
    agent = make_agent(APPROVAL, create=f'hide = ["/a, b{hostile}"]'.replace("</b>", "<~1b>"))
    card = review(agent.create(body=urlencode(fields).encode(), headers=FORM), viewport=PHONE)
    assert rows(card) == [
        ["Account", "nobody"],
        ["Effect", "none\\u{a}Host web1"],
        [MARKUP + ESCAPED] * 2,
        ["n", "empty"],
    ]
    expect(part(card, HIDDEN).get_by_role("listitem")).to_have_text(["a, b" + MARKUP + ESCAPED])
    expect(definition(card, "Account")).to_have_count(0)
    expect(card.locator(".effect")).to_have_count(1)
    expect(card.locator("img, b")).to_have_count(0)
    assert not set(INVISIBLE) & set(card.page.locator("html").text_content())
    assert_no_overflow(card.page)


@pytest.mark.parametrize(
    "marker", [{}, {"!": 1, "$gateway": {"request": "GET /x"}}], ids=["none", "not first"]
)
def test_an_operation_cannot_pose_as_a_gateway_call(open_console, tenant, marker):
    view = {"summary": "Read a page", "request": "GET /x", "fields": [["/page", "1"]]}
    pending(tenant, command={**marker, "$request": {"view": view}, "artifact": "1.2.3"})
    card = open_console("/ui", "approver").get_by_role("article")
    expect(card.locator(".effect")).to_contain_text("deploy release/prod-eu")
    assert '"artifact": "1.2.3"' in card.locator(".json").inner_text()
    expect(card.get_by_text("Gateway call")).to_have_count(0)
    expect(part(card, "Request")).to_have_count(0)


@pytest.mark.matrix
def test_a_numeric_field_name_does_not_hide_the_marker(review, make_agent):
    # JavaScript enumerates such a member before all others.
    card = review(make_agent(APPROVAL, create='show = ["/0"]').create(body={"0": "first"}))
    assert rows(card) == [["/0", '"first"']]


@pytest.mark.matrix
def test_a_claim_without_a_view_warns_that_the_body_was_not_recorded(open_console, tenant):
    command = {"$gateway": {"request": f"POST {TICKETS}", "body_sha256": "0" * 64}, "title": "disk full"}
    claim = {"key": "k", "resource": "tickets/ops", "action": "create", "command": command}
    body = {
        "credential": Run(tenant).acquire("tickets/ops").api.token,
        "request": claim | {"needs_approval": True, "needs_subtree": False},
    }
    gateway = tenant.cluster.role("gateway", tenant=tenant.name)
    operation = gateway.call("POST", "/v1/gateway/claim", body)["operation"]
    page = open_console("/ui", "approver")

    def expect_warning(scope):
        expect(warnings(scope)).to_contain_text("The body was not recorded")
        expect(part(scope, "Request")).to_contain_text(f"POST {TICKETS}")
        expect(part(scope, SELECTED)).to_contain_text('"title": "disk full"')

    expect_warning(page.get_by_role("article"))
    button(page, "Approve").click()
    expect_warning(page.get_by_role("dialog"))
    navigate(page, f"/ui/operations/{operation['id']}")
    expect_warning(page)


@pytest.mark.matrix
def test_a_role_that_may_not_read_the_request_is_told_so(open_console, make_agent):
    make_agent(APPROVAL).create()
    card = open_console("/ui", "admin").get_by_role("article")
    expect(card).to_contain_text("To see this request, ask for the approver or auditor role")
    assert "disk full" not in card.text_content()
