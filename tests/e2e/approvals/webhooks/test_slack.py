"""Slack messages show an agent's text as visible, inert text."""

import re

import pytest

from approvals.rules.tenant import Run

from .support import CONSOLE, freeze, request_approval

MARKUP = "<!channel> <https://elsewhere.example|review> & *urgent*"
ESCAPED = "&lt;!channel&gt; &lt;https://elsewhere.example|review&gt; &amp; *urgent*"
INVISIBLE = "\u202e\u200b\u2066\u00ad\ufeff\U000e0041"
MAX_TEXT_CHARACTERS = 3000


def texts(node, kind):
    """Return the content of all text objects of one type."""
    if isinstance(node, dict):
        return [node["text"]] if node.get("type") == kind else texts(list(node.values()), kind)
    return [text for child in node for text in texts(child, kind)] if isinstance(node, list) else []


@pytest.fixture
def slack(receivers):
    return receivers["slack"]


def test_markup_and_invisible_characters_are_escaped(tenant, slack):
    run = Run(tenant, name=f"<@U123> {MARKUP}\u200b").acquire()
    approval = run.claim()["approval"]

    message = slack.wait_accepted(approval).json

    assert f"{CONSOLE}/ui/approvals/{approval}" in message["text"]
    plain = "\n".join(texts(message["blocks"], "plain_text"))
    assert ESCAPED in plain and "&lt;@U123&gt;" in plain
    assert not set(plain) & set("<>" + INVISIBLE)
    assert r"\u200b" in plain
    formatted = "\n".join([message["text"], *texts(message["blocks"], "mrkdwn")])
    assert not re.search("channel|elsewhere|U123", formatted)


def test_a_message_has_no_reason_and_no_command(tenant, slack, receiver):
    lease = tenant.admin.acquire("orders/7", break_glass={"reason": "confidential"})
    blocks = slack.wait_accepted(lease["id"]).json["blocks"]
    assert "Resource: orders/7" in texts(blocks, "plain_text") and "Reason" not in str(blocks)

    command = {"script": "confidential"}
    approval = request_approval(tenant, command=command)
    assert b"confidential" not in slack.wait_accepted(approval).body
    assert receiver.wait_accepted(approval).json["data"]["command"] == command


def test_a_long_list_of_resources_is_shortened_with_a_notice(tenant, slack):
    write_set = [{"scope": f"orders/{number:0100}", "mode": "exclusive"} for number in range(40)]
    lease = tenant.admin.acquire("orders/0", write_set=write_set, break_glass={"reason": "outage"})
    sections = texts(slack.wait_accepted(lease["id"]).json["blocks"], "plain_text")
    assert all(len(text) <= MAX_TEXT_CHARACTERS for text in sections) and "shortened" in str(sections)


def test_a_webhook_without_a_secret_is_not_signed(cluster, tenant, slack):
    freeze(cluster, tenant.name)
    assert "webhook-signature" not in slack.wait_accepted(tenant.name).headers


def test_the_title_of_a_summary_is_a_detail_of_the_json_format(tenant, slack, receivers):
    approval = request_approval(tenant, summary={"title": MARKUP, "tables": [], "seal": "s"})

    assert b"urgent" not in slack.wait_accepted(approval).body
    assert receivers["all"].wait_accepted(approval).json["data"]["title"] == MARKUP
    assert "title" not in receivers["brief"].wait_accepted(approval).json["data"]
    assert "title" not in receivers["all"].wait_accepted(request_approval(tenant)).json["data"]
