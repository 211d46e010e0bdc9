"""The content of a gateway write reaches no Slack message, and its credentials reach no webhook."""

import json
from contextlib import closing

import pytest

from gateway.http_support import SECRET
from gateway.policy.support import HELD, Writer, store_config
from harness.gateway import Gateway, MockUpstream, Reply

from .test_slack import texts


@pytest.fixture
def message(receivers):
    return lambda approval: receivers["slack"].wait_accepted(approval).json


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


def test_slack_gets_no_content_and_other_webhooks_no_credential(overwrite, message, receivers, tenant):
    before, after = (json.dumps({"note": note, "password": f"p-{note}"}) for note in ("earlier", "later"))
    approval = overwrite(before, after)

    _, *sections = texts(message(approval)["blocks"], "plain_text")
    assert sections == [f"Tenant: {tenant.name}", "Run: editor", "Resource: docs/team/a", "Action: put"]
    detailed = receivers["all"].wait_accepted(approval).body
    assert b"earlier" in detailed and b"later" in detailed and b"password" in detailed
    assert b"p-earlier" not in detailed and b"p-later" not in detailed
    assert b"earlier" not in receivers["brief"].wait_accepted(approval).body
