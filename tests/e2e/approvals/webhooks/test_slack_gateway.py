"""The Slack message for a gateway write leads with its effect and shows the request."""

import re
from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from gateway.http_support import APPROVAL, FORM, SECRET, TICKETS, Agent, claim_without_digest, tracker_config
from gateway.policy.support import HELD, Writer, store_config
from harness.gateway import Gateway, MockUpstream, Reply

from .test_slack import ESCAPED, INVISIBLE, MARKUP, MAX_BLOCKS, MAX_TEXT_CHARACTERS, texts

PAYOUT = {"amount": 990000, "currency": "eur", "iban": "DE02120300000000202051"}


@pytest.fixture
def connect(cluster, tenant, tmp_path, cleanup):
    def start(route=""):
        upstream = cleanup.enter_context(closing(MockUpstream()))
        config = tracker_config(upstream.url, APPROVAL, f'description = "Pay out to a bank account"\n{route}')
        gateway = Gateway(tmp_path / "gateway", cluster, config, {"secret": SECRET}, tenant.name)
        cleanup.callback(gateway.kill)
        return Agent(tenant, gateway.start(), Run(tenant).acquire("tickets/ops/**"))

    return start


@pytest.fixture
def message(receivers):
    return lambda approval: receivers["slack"].wait_accepted(approval).json


def plain(message):
    return "\n".join(texts(message["blocks"], "plain_text"))


def test_the_message_leads_with_the_effect(connect, message, tenant):
    agent = connect()
    pending = agent.create(body=PAYOUT)
    shown = plain(message(agent.approval(pending)["id"]))
    assert "990000" in shown and PAYOUT["iban"] in shown
    view = agent.view(pending)
    assert shown.index(view["summary"]) < min(shown.index(view["request"]), shown.index(tenant.name))
    assert not re.search("[0-9a-f]{64}", shown[: shown.rindex(PAYOUT["iban"])])


def test_hidden_and_missing_fields_are_named(connect, message):
    agent = connect('show = ["/transfer/amount", "/transfer/fee"]')
    pending = agent.create(body=b"transfer[amount]=990000&pin=v-pin", headers=FORM)
    sent = message(agent.approval(pending)["id"])
    assert re.search(r"transfer\[amount\]\W+990000", plain(sent))
    assert re.search(r"(?i)hidden.*\bpin\b", plain(sent))
    assert re.search("(?i)missing.*/transfer/fee", plain(sent))
    assert "v-pin" not in str(sent)


def test_an_upload_has_its_size_type_and_warning(connect, message):
    agent = connect()
    pending = agent.create(body=b"\xff" * 5000, headers={"Content-Type": "image/png"})
    shown = plain(message(agent.approval(pending)["id"]))
    assert "image/png" in shown and "5000" in shown
    assert all(warning in shown for warning in agent.view(pending)["warnings"])


def test_names_and_values_are_inert(connect, message):
    agent = connect()
    sent = message(agent.approval(agent.create(body={"<@U123>": MARKUP + INVISIBLE}))["id"])
    assert ESCAPED in plain(sent) and "&lt;@U123&gt;" in plain(sent)
    assert not set(plain(sent)) & set("<>" + INVISIBLE)
    assert not re.search(
        "channel|elsewhere|U123", "\n".join([sent["text"], *texts(sent["blocks"], "mrkdwn")])
    )


def test_a_large_request_fits_with_a_notice(connect, message):
    agent = connect()
    pending = agent.create(body={f"field{number}": "&" * 30 for number in range(200)})
    sent = message(agent.approval(pending)["id"])
    sections = texts(sent["blocks"], "plain_text") + texts(sent["blocks"], "mrkdwn")
    assert len(sent["blocks"]) <= MAX_BLOCKS and all(
        0 < len(text) <= MAX_TEXT_CHARACTERS for text in sections
    )
    assert "field199" in plain(sent) or re.search("(?i)shortened", plain(sent))


def test_a_body_that_was_not_recorded_causes_a_warning(connect, message):
    shown = plain(message(claim_without_digest(connect(), "k")["approval"]))
    assert f"POST {TICKETS}" in shown and "not recorded" in shown


@pytest.fixture
def overwrite(cluster, tenant, tmp_path, cleanup):
    """Ask to replace a text, and return the approval's ID."""

    def request(before, after):
        upstream = cleanup.enter_context(closing(MockUpstream()))
        upstream.default = Reply(200, before.encode())
        gateway = Gateway(
            tmp_path / "gateway", cluster, store_config(upstream.url), {"secret": SECRET}, tenant.name
        )
        cleanup.callback(gateway.kill)
        tenant.set_rules(HELD)
        writer = Writer.at(tenant, gateway.start())
        return writer.approval(writer.put("team/a", after.encode()))["id"]

    return request


def test_a_diff_is_inert_and_reaches_only_webhooks_with_details(overwrite, message, receivers):
    approval = overwrite(f"earlier {MARKUP}{INVISIBLE}\x1b\r{SECRET}\n", "later\n")
    shown = plain(message(approval))
    assert re.search(rf"\n-earlier {re.escape(ESCAPED)}.+\n\+later\n", shown) and "Run: editor" in shown
    assert not set(shown) & set("<>\x1b\r" + INVISIBLE) and SECRET not in shown
    assert b"earlier" in receivers["all"].wait_accepted(approval).body
    assert b"earlier" not in receivers["brief"].wait_accepted(approval).body


@pytest.mark.matrix
def test_a_large_diff_fits_with_a_notice(overwrite, message):
    sections = texts(message(overwrite("&\u202e\n" * 500, "later\n"))["blocks"], "plain_text")
    [diff] = (text for text in sections if text.startswith("Diff"))
    assert len(diff) <= MAX_TEXT_CHARACTERS and re.search("(?i)shortened", diff)
