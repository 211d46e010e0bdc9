"""The CLI shows an approver what a write changes, and no response, stream or log shows it to others."""

import re

import pytest

from harness.api import HTTP
from harness.selection import first_in_ci

from ..http_support import result
from .support import HELD

EARLIER = "earlier-state"


def shown(writer, pending):
    return writer.cli(writer.tenant.approver, "approval", "show", writer.approval(pending)["id"]).stdout


def test_the_cli_names_the_run_and_escapes_both_sides(under, store):
    store["team/a"] = b"old\x1b[2J\rstate  approved\n"
    writer = under(HELD)
    text = shown(writer, writer.put("team/a", "new\u202e\x07\x9b\u2028\n".encode()))
    assert re.search(r"(?m)^run\b.*editor", text)
    assert re.search(r"(?m)^diff: -old.+approved\ndiff: \+new.*202e", text), text
    assert not set(text) & set("\x1b\u202e\x07\x9b\u2028")


@pytest.mark.matrix
def test_an_incomplete_diff_has_a_notice_and_can_be_approved(under, store):
    store["team/a"] = b"".join(b"line %d\n" % number for number in range(3000))
    writer, body = under(HELD), b'"new"\n' * 5000
    pending = writer.put("team/a", body)
    assert "cut at 16 KiB" in shown(writer, pending)
    writer.approve(pending)
    assert result(writer.put("team/a", body)) == 200


def pending_event(stream):
    return next(line for line in stream.iter_lines() if "to_decide" in line)


@pytest.mark.parametrize("ending", first_in_ci("approve", "cancel", "deny"))
def test_only_approvers_and_auditors_get_the_earlier_state(under, store, tenant, cluster, cleanup, ending):
    store["team/a"] = EARLIER.encode()
    writer = under(HELD)
    others, reviewers = (
        [writer.run.api, tenant.orchestrator, tenant.admin, tenant.target],
        [tenant.approver, tenant.auditor],
    )
    streams = [
        cleanup.enter_context(HTTP.stream("GET", f"{cluster.urls[0]}/v1/watch", headers=each.headers))
        for each in others + reviewers
    ]
    responses = [writer.put("team/a", key="k")]
    assert [EARLIER in pending_event(stream) for stream in streams] == [False] * 4 + [True] * 2
    operation = writer.operation(responses[0])
    own = [f"/v1/operations/{operation['id']}", f"/v1/approvals/{operation['approval']}"]
    assert all(EARLIER in each.send("GET", path).text for each in reviewers for path in own)
    paths = [
        *own,
        "/v1/operations",
        "/v1/approvals",
        "/v1/resources/docs/team/a",
        f"/v1/runs/{writer.run.id}/journal",
    ]
    responses += [each.send("GET", path) for each in others for path in paths]
    if ending == "approve":
        tenant.approve(operation)
    elif ending == "deny":
        tenant.approver.call("POST", f"{own[1]}/deny", {"reason": "no"})
    else:
        responses += [writer.run.api.send("POST", f"{own[0]}/cancel", {}, "cancel") for _ in range(2)]
    responses += [writer.put("team/a", body, key="k") for body in (b"new\n", b"new\n", b"different")]
    responses.append(writer.run.try_claim("k", resource="docs/team/a", action="put"))
    responses += [each.send("GET", path) for each in others for path in paths]
    assert [response.url for response in responses if EARLIER in response.text] == []
    assert EARLIER not in writer.gateway.log + cluster.nodes[0].log
