"""Slack messages show an agent's text as visible, inert text."""

import json
import re

import pytest

from approvals.rules.tenant import Run

from .support import CONSOLE, freeze, request_approval

MARKUP = "<!channel> <https://elsewhere.example|review> & *urgent*"
ESCAPED = "&lt;!channel&gt; &lt;https://elsewhere.example|review&gt; &amp; *urgent*"
INVISIBLE = "\u202e\u200b\u2066\u00ad\ufeff\U000e0041"
MAX_TEXT_CHARACTERS = 3000
MAX_BLOCKS = 50


def texts(node, kind):
    """Return the content of all text objects of one type."""
    if isinstance(node, dict):
        return [node["text"]] if node.get("type") == kind else texts(list(node.values()), kind)
    return [text for child in node for text in texts(child, kind)] if isinstance(node, list) else []


@pytest.fixture
def slack(receivers):
    return receivers["slack"]


def test_markup_and_invisible_characters_are_escaped(tenant, slack):
    run = Run(tenant, name="<@U123> agent").acquire()
    approval = run.claim(command={"note": MARKUP + INVISIBLE})["approval"]

    message = slack.wait_accepted(approval).json

    assert f"{CONSOLE}/ui/approvals/{approval}" in message["text"]
    plain = "\n".join(texts(message["blocks"], "plain_text"))
    assert ESCAPED in plain and "&lt;@U123&gt;" in plain
    assert not set(plain) & set("<>" + INVISIBLE)
    assert json.dumps(INVISIBLE).strip('"') in plain
    formatted = "\n".join([message["text"], *texts(message["blocks"], "mrkdwn")])
    assert not re.search("channel|elsewhere|U123", formatted)


def test_a_reason_is_escaped(tenant, slack):
    lease = tenant.admin.acquire("orders/7", break_glass={"reason": MARKUP})
    assert ESCAPED in "\n".join(texts(slack.wait_accepted(lease["id"]).json["blocks"], "plain_text"))


@pytest.mark.parametrize("character", ["x", "&", "\u202e", "😀"], ids=ascii)
def test_a_long_command_is_shortened_with_a_notice(tenant, slack, receiver, character):
    command = {"script": character * 4000 + " && drop"}
    approval = request_approval(tenant, command=command)

    blocks = slack.wait_accepted(approval).json["blocks"]

    everything = texts(blocks, "plain_text") + texts(blocks, "mrkdwn")
    assert len(blocks) <= MAX_BLOCKS and all(0 < len(text) <= MAX_TEXT_CHARACTERS for text in everything)
    assert re.search("(?i)shortened", "\n".join(everything))
    assert not re.search(r"&(?!amp;|lt;|gt;)", "\n".join(everything))
    assert receiver.wait_accepted(approval).json["data"]["command"] == command


def test_a_webhook_without_a_secret_is_not_signed(cluster, tenant, slack):
    assert "webhook-signature" not in slack.wait_accepted(freeze(cluster, tenant.name)).headers


def test_the_title_of_a_summary_is_a_detail_of_each_format(tenant, slack, receivers):
    approval = request_approval(tenant, summary={"title": MARKUP, "tables": [], "seal": "s"})

    assert f"Change: {ESCAPED}" in texts(slack.wait_accepted(approval).json["blocks"], "plain_text")
    assert receivers["all"].wait_accepted(approval).json["data"]["title"] == MARKUP
    assert "title" not in receivers["brief"].wait_accepted(approval).json["data"]
    assert "title" not in receivers["all"].wait_accepted(request_approval(tenant)).json["data"]
