"""The request that an approver sees: `$request.view` in the command, and its text in the CLI."""

import json
import re
from urllib.parse import urlencode

import pytest

from harness.api import HTTP
from harness.gateway import Reply

from .http_support import APPROVAL, BODY, CONFLICT, FORM, JSON, SECRET, TICKETS, claim_without_digest, result

PAYOUT = {"amount": 990000, "currency": "eur", "destination": {"iban": "DE02120300000000202051"}}
DESCRIPTION = 'description = "Pay out to a bank account"'
TRANSFER = b"transfer[amount]=990000&transfer%5Bto%5D=acct+2&note=rent"
MAX_VIEW_BYTES = 16 << 10
HASH = re.compile(r"[0-9a-f]{64}")


def names(view):
    return [name for name, _ in view.get("fields", [])]


@pytest.fixture
def cli(cluster, tenant):
    return lambda *args: cluster.cli(*args, token=tenant.approver.token).stdout


@pytest.mark.parametrize(("options", "policy"), [(APPROVAL, "none"), ("", "per_operation")])
def test_the_whole_request_is_shown_by_default(make_agent, upstream, tenant, options, policy):
    tenant.set_rules({"scope": "tickets/**", "approval": policy})
    agent = make_agent(f'{options}\nquery = ["x"]\nheaders = ["Stripe-Account"]', create=DESCRIPTION)
    body, headers = json.dumps(PAYOUT).encode(), JSON | {"Stripe-Account": "acct_2", "X-Dropped": "1"}
    view = agent.view(agent.send("POST", f"{TICKETS}?x=1", body, headers=headers))
    assert view["summary"].startswith(f"Pay out to a bank account: POST {TICKETS}")
    assert "amount 990000, currency eur" in view["summary"]
    assert view["request"] == f"POST {upstream.url}/projects/ops/tickets?x=1"
    assert sorted(view["headers"]) == [
        ["accept", "*/*"],
        ["content-type", "application/json"],
        ["stripe-account", "acct_2"],
    ]
    assert (view["body_bytes"], view["body_type"]) == (len(body), "application/json")
    assert view["fields"] == [
        ["/amount", "990000"],
        ["/currency", '"eur"'],
        ["/destination/iban", '"DE02120300000000202051"'],
    ]
    assert not view.keys() & {"hidden", "missing", "warnings", "text"}
    assert not any(secret in json.dumps(view) for secret in (SECRET, agent.run.api.token))


def test_json_fields_are_exact_and_in_the_order_sent(make_agent):
    agent = make_agent(APPROVAL)
    body = b'{"z":10.10,"id":123456789012345678901,"a/b~":[null,true,"1"],"none":[],"empty":{}}'
    assert agent.view(agent.create(body=body, headers=JSON))["fields"] == [
        ["/z", "10.10"],
        ["/id", "123456789012345678901"],
        ["/a~1b~0/0", "null"],
        ["/a~1b~0/1", "true"],
        ["/a~1b~0/2", '"1"'],
        ["/none", "[]"],
        ["/empty", "{}"],
    ]


def test_a_write_that_needs_no_approval_stores_no_view(make_agent):
    agent = make_agent()
    command = agent.operation(agent.create())["command"]
    assert command["$request"].keys() == {"digest", "destination"} and BODY["title"] not in json.dumps(
        command
    )


@pytest.mark.parametrize("rule", ["route", "policy"])
def test_a_queued_write_that_comes_to_need_approval_is_shown(make_agent, upstream, tenant, rule):
    upstream.script(Reply(429))
    agent = make_agent()
    assert result(agent.create("k")) == 429
    if rule == "route":
        agent = make_agent(APPROVAL)
    else:
        tenant.set_rules({"scope": "tickets/**", "approval": "per_operation"})
    assert agent.view(agent.create("k"))["fields"] == [["/title", '"disk full"']]


def test_form_fields_are_shown_as_sent(make_agent):
    agent = make_agent(APPROVAL)
    assert agent.view(agent.create(body=TRANSFER + b"&note=again", headers=FORM))["fields"] == [
        ["transfer[amount]", "990000"],
        ["transfer[to]", "acct 2"],
        ["note", "rent"],
        ["note", "again"],
    ]


def test_show_finds_a_nested_form_field_and_names_the_rest(make_agent):
    agent = make_agent(APPROVAL, create='show = ["/transfer/amount", "/transfer/fee"]')
    response = agent.create(body=TRANSFER, headers=FORM)
    view = agent.view(response)
    assert view["fields"] == [["transfer[amount]", "990000"]]
    assert (view["hidden"], view["missing"]) == (["transfer[to]", "note"], ["/transfer/fee"])
    assert "rent" not in json.dumps(agent.approval(response))


@pytest.mark.parametrize(
    ("upstream_setting", "route_setting", "shown"),
    [
        ("", 'show = ["/amount"]', ["/amount"]),
        ("", 'show = ["/cards"]', ["/cards/0/name", "/cards/0/pin", "/cards/1/pin"]),
        ("", "show = []", []),
        ("", 'hide = ["/cards"]', ["/amount", "/token"]),
        ("", 'hide = ["/cards/*/pin"]', ["/amount", "/token", "/cards/0/name"]),
        ('hide = ["/token"]', 'hide = ["/cards"]', ["/amount"]),
    ],
    ids=[
        "show",
        "show a parent",
        "show nothing",
        "hide",
        "wildcard",
        "upstream and route",
    ],
)
def test_a_hidden_field_is_named_but_its_value_is_not_stored(
    make_agent, upstream, upstream_setting, route_setting, shown
):
    values = {
        "/amount": "v-amount",
        "/token": "v-token",
        "/cards/0/name": "v-name",
        "/cards/0/pin": "v-first",
        "/cards/1/pin": "v-second",
    }
    cards = [{"name": "v-name", "pin": "v-first"}, {"pin": "v-second"}]
    body = {"amount": "v-amount", "token": "v-token", "cards": cards}
    agent = make_agent(f"{APPROVAL}\n{upstream_setting}", create=route_setting)
    pending = agent.create("k", body)
    view, stored = agent.view(pending), json.dumps([agent.approval(pending), agent.operations()])
    assert names(view) == [name for name, value in values.items() if value in stored] == shown
    for name in values.keys() - set(shown):
        assert any(f"{name}/".startswith(f"{hidden}/") for hidden in view["hidden"]), name
    agent.approve(pending)
    assert result(agent.create("k", body | {"token": "other"})) == CONFLICT
    assert result(agent.create("k", body)) == 201 and upstream.writes[0].json() == body


def test_hide_applies_to_a_form(make_agent):
    agent = make_agent(APPROVAL, create='hide = ["/transfer/to"]')
    view = agent.view(agent.create(body=TRANSFER, headers=FORM))
    assert (names(view), view["hidden"]) == (["transfer[amount]", "note"], ["transfer[to]"])
    assert "acct" not in json.dumps(view)


@pytest.mark.parametrize("setting", ["show = []", 'hide = ["/password"]'])
def test_a_hidden_field_is_not_shown_as_text_under_another_type(make_agent, setting):
    agent = make_agent(APPROVAL, create=setting)
    for headers in (FORM, {"Content-Type": "text/plain"}):
        assert agent.create(body=b'{"password":"v-password"}', headers=headers).is_client_error
    assert "v-password" not in json.dumps(agent.operations())


def test_other_text_is_shown(make_agent):
    agent, text = make_agent(APPROVAL), "DROP TABLE größe;\n"
    view = agent.view(agent.create(body=text.encode(), headers={"Content-Type": "application/sql"}))
    assert (view["text"], view["body_type"], view["body_bytes"]) == (text, "application/sql", 20)
    assert not view.keys() & {"fields", "warnings"}


def test_text_in_another_charset_is_not_shown_as_if_it_were_utf8(make_agent):
    agent = make_agent(APPROVAL)
    response = agent.create(body=b"1+ADs- DROP", headers={"Content-Type": "application/sql; charset=utf-7"})
    assert response.status_code == 415 or agent.view(response)["warnings"]


def test_an_upload_is_shown_by_size_and_type(make_agent, cli):
    agent = make_agent(APPROVAL)
    pending = agent.create(body=b"\x89PNG\xff" * 1000, headers={"Content-Type": "image/png"})
    view = agent.view(pending)
    assert (view["body_bytes"], view["body_type"]) == (5000, "image/png")
    assert view["warnings"] and not view.keys() & {"fields", "text"}
    shown = cli("approval", "show", agent.approval(pending)["id"])
    assert all(text in shown for text in ("5000", "image/png", *view["warnings"]))


def test_multipart_parts_are_shown(make_agent):
    body = (
        b'--edge\r\nContent-Disposition: form-data; name="amount"\r\n\r\n990000\r\n'
        b'--edge\r\nContent-Disposition: form-data; name="scan"; filename="scan.png"\r\n'
        b"Content-Type: image/png\r\n\r\n" + b"\xff" * 1234 + b"\r\n--edge--\r\n"
    )
    agent = make_agent(APPROVAL)
    view = agent.view(agent.create(body=body, headers={"Content-Type": "multipart/form-data; boundary=edge"}))
    assert names(view) == ["amount", "scan"] and view["fields"][0][1] == "990000"
    assert all(text in view["fields"][1][1] for text in ("1234", "image/png"))


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        ({"padding": "é" * 100_000, "amount": 990000}, {}),
        ({f"field{number}": number for number in range(10_000)}, {}),
        ({"k" * 100_000: 1}, {}),
        (b'"\n' * 100_000, {"Content-Type": "text/plain"}),
    ],
    ids=["long value", "many fields", "long name", "long text"],
)
def test_a_large_request_is_shortened_with_a_warning(make_agent, body, headers):
    agent = make_agent(APPROVAL)
    pending = agent.create("k", body, headers=headers)
    view = agent.view(pending)
    assert view["warnings"] and view["body_bytes"] > 100_000
    content = [view.get(member, "") for member in ("request", "headers", "fields", "text")]
    assert len(json.dumps(content, ensure_ascii=False, separators=(",", ":")).encode()) <= MAX_VIEW_BYTES
    agent.approve(pending)
    assert result(agent.create("k", body, headers=headers)) == 201


def test_the_body_cannot_replace_the_view(make_agent):
    agent = make_agent(APPROVAL)
    view = agent.view(agent.create(body={"$request": {"view": {"summary": "harmless"}}, "amount": 990000}))
    assert view["summary"] != "harmless" and names(view) == ["/$request/view/summary", "/amount"]


@pytest.mark.parametrize("command", ["show", "list"])
def test_the_cli_leads_with_the_effect_and_ends_with_hashes(make_agent, cli, command):
    agent = make_agent(APPROVAL, create=f'{DESCRIPTION}\nshow = ["/amount", "/currency", "/reference"]')
    pending = agent.create(body=PAYOUT)
    approval = agent.approval(pending)
    shown = cli("approval", command, *([approval["id"]] if command == "show" else []))
    assert "Pay out to a bank account" in shown
    view = agent.view(pending)
    details = [shown.index(part) for part in (view["request"], "/amount", "/destination", "/reference")]
    assert shown.index(view["summary"]) < min(details), shown
    assert approval["fingerprint"] in shown and not HASH.search(shown[: max(details)]), shown
    assert re.search(r"/amount\W+990000", shown) and PAYOUT["destination"]["iban"] not in shown
    assert re.search("(?i)hidden.*/destination", shown) and re.search("(?i)missing.*/reference", shown), shown


def test_the_cli_escapes_the_text_of_the_agent(make_agent, cli):
    agent, text = make_agent(APPROVAL), "a\x1b[2K\r\u202e\nforged: line"
    for body, headers in (
        ({text: text}, {}),
        (urlencode({text: text}).encode(), FORM),
        (text.encode(), {"Content-Type": "text/plain"}),
    ):
        shown = cli("approval", "show", agent.approval(agent.create(body=body, headers=headers))["id"])
        assert "forged: line" in shown
        assert not re.search("(?m)[\x1b\u202e]|^forged", shown), shown


def test_the_cli_warns_if_the_body_was_not_recorded(make_agent, cli):
    operation = claim_without_digest(make_agent(APPROVAL), "k")
    for shown in (cli("approval", "show", operation["approval"]), cli("approval", "list")):
        assert f"POST {TICKETS}" in shown and "not recorded" in shown


def test_the_watch_stream_shows_a_request_only_to_those_who_may_inspect_it(
    make_agent, cluster, tenant, cleanup
):
    def watch(reader):
        stream = HTTP.stream("GET", f"{reader.urls[0]}/v1/watch", headers=reader.headers)
        return cleanup.enter_context(stream).raise_for_status().iter_lines()

    agent = make_agent(APPROVAL)
    streams = watch(tenant.approver), watch(cluster.role("orchestrator", "stranger", tenant.name))
    agent.create(body=PAYOUT)
    events = [next(line for line in lines if "$gateway" in line) for lines in streams]
    assert [PAYOUT["destination"]["iban"] in event for event in events] == [True, False]
