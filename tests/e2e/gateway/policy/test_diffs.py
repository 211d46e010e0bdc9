"""An approver sees what a write changes, no one else does, and the approval is bound to it."""

import json
import re

import pytest

from harness.api import HTTP
from harness.gateway import Reply
from harness.selection import first_in_ci, in_ci

from ..http_support import SECRET, result
from ..transparent.support import MIB, STALE
from .support import HELD

EARLIER = "earlier-state"


def encoded(value):
    return value if isinstance(value, bytes) else json.dumps(value).encode()


def shown(writer, pending):
    return writer.cli(writer.tenant.approver, "approval", "show", writer.approval(pending)["id"]).stdout


def test_text_is_compared_by_line_and_json_by_field(under, store):
    writer, document = under(HELD), {"size": 1, "same": 2, "gone": {"x": True}}
    cases = [
        ("PUT", b"a\nb\nc\n", b"a\nB\nc\n", ["@@ -1,3 +1,3 @@", " a", "-b", "+B", " c"]),
        ("PUT", document, {"same": 2, "size": 3}, ["-gone.x: true", "-size: 1", "+size: 3"]),
        ("PATCH", document, {"size": 3}, ["-size: 1", "+size: 3"]),
        ("DELETE", b"a\n", b"", ["@@ -1 +0,0 @@", "-a"]),
        ("PUT", b"a\n", b"a\n", ["@@ no change"]),
    ]
    for number, (method, before, after, diff) in enumerate(cases):
        store[f"team/{number}"] = encoded(before)
        assert writer.view(writer.put(f"team/{number}", after, method=method))["diff"] == diff


def test_the_cli_names_the_run_and_escapes_both_sides(under, store):
    store["team/a"] = b"old\x1b[2J\rstate  approved\n"
    writer = under(HELD)
    text = shown(writer, writer.put("team/a", "new\u202e\x07\x9b\u2028\n".encode()))
    assert re.search(r"(?m)^run\b.*editor", text)
    assert re.search(r"(?m)^diff: -old.+approved\ndiff: \+new.*202e", text), text
    assert not set(text) & set("\x1b\u202e\x07\x9b\u2028")


def test_secrets_are_hidden_on_both_sides(under, store):
    writer = under(HELD)
    store["vault/a"] = encoded({"pin": "pin-old\n", "PIN": {"x": "pin-nested"}, "size": 1, "token": SECRET})
    text = shown(writer, writer.put("vault/a", {"pin": "pin-new\n", "size": 2}))
    assert "-pin: (hidden)" in text and "+size: 2" in text
    store["vault/b"], store["team/c"] = b"pin=pin-old", f"{'x' * 490}{SECRET}\n".encode()
    text += shown(writer, writer.put("vault/b", {"size": 2})) + shown(writer, writer.put("team/c"))
    assert "pin-" not in text and SECRET[:8] not in text


@pytest.mark.matrix
def test_a_field_that_the_upstream_hides_stays_hidden_in_a_deletion(under, store):
    store["team/a"] = encoded({"pin": "pin-old", "size": 1})
    writer = under(HELD, options='unseen_changes = "reject"\nhide = ["/pin"]')
    assert writer.view(writer.delete("team/a"))["diff"] == ["-pin: (hidden)", "-size: 1"]


NOTICES = {
    "many lines": (b"".join(b"line %d\n" % number for number in range(3000)), "cut at 16 KiB"),
    "control characters": (b"\x01\n" * 9000, "cut at 16 KiB"),
    "empty lines": (b"\n" * 9000, "cut at 16 KiB"),
    "long line": ("é".encode() * 2000, "end in … were cut"),
    "binary": (b"\xff\0", "No diff is shown"),
    "large": (b"x" * (MIB + 1), "No diff is shown"),
}


@pytest.mark.parametrize("case", in_ci(NOTICES, "many lines"))
def test_an_incomplete_diff_has_a_notice_and_can_be_approved(under, store, case):
    store["team/a"], notice = NOTICES[case]
    writer, body = under(HELD), b'"new"\n' * 5000
    pending = writer.put("team/a", body)
    assert notice in shown(writer, pending)
    writer.approve(pending)
    assert result(writer.put("team/a", body)) == 200


@pytest.mark.matrix
def test_the_upstream_is_read_only_for_an_approver_and_only_if_configured(under, upstream):
    assert result(under({**HELD, "scope": "docs/other/**"}).put("team/a")) == 200
    writer = under(HELD, options="")
    assert "diff" not in writer.view(writer.put("team/b"))
    assert result(under(HELD).another(allow=["docs/own/**"]).put("team/a")) == (403, "outside_allowance")
    assert len(upstream.requests) == 1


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


# The method, the state that is shown, the write, and the state after an outside change.
CHANGES = {
    "text": ("PUT", b"old\n", b"new\n", b"moved\n"),
    "no change": ("PUT", b"new\n", b"new\n", b"moved\n"),
    "created": ("PUT", None, b"new\n", b"moved\n"),
    "created JSON": ("PUT", None, {"a": 2}, {"b": "moved"}),
    "text deletion": ("DELETE", b"old\n", b"", b"moved\n"),
    "field": ("PATCH", {"a": 1}, {"a": 2}, {"a": "moved"}),
    "unchanged field": ("PUT", {"a": 1, "b": 1}, {"a": 2, "b": 1}, {"a": 1, "b": "moved"}),
    "dropped field": ("PUT", {"a": 1}, {"a": 2}, {"a": 1, "b": "moved"}),
    "JSON deletion": ("DELETE", {"a": 1}, b"", {"a": "moved"}),
}


@pytest.mark.parametrize("case", in_ci(CHANGES, "text", "field"))
@pytest.mark.parametrize("key", in_ci(["", "k"], ""), ids=["no key", "key"])
def test_a_change_after_the_approval_needs_a_new_one(under, store, upstream, case, key):
    method, before, body, changed = CHANGES[case]
    store.update({"team/a": encoded(before)} if before else {})
    writer = under(HELD)
    writer.approve(writer.put("team/a", body, key, method))
    store["team/a"] = encoded(changed)
    rejected = writer.put("team/a", body, key, method)
    assert result(rejected) == STALE and "moved" not in rejected.text and upstream.writes == []
    again = writer.put("team/a", body, key, method)
    assert "moved" in str(writer.view(again)["diff"])
    writer.approve(again)
    assert result(writer.put("team/a", body, key, method)) == 200


@pytest.mark.matrix
@pytest.mark.parametrize("changed", [b"moved\n", b"\xff\0"], ids=["text", "binary"])
def test_a_retry_before_the_decision_does_not_replace_the_shown_state(under, store, changed):
    store["team/a"] = b"old\n"
    writer = under(HELD)
    pending = writer.put("team/a")
    store["team/a"] = changed
    assert "-old" in writer.view(writer.put("team/a"))["diff"]
    writer.approve(pending)
    assert result(writer.put("team/a")) == STALE


@pytest.mark.matrix
@pytest.mark.parametrize(("has_etag", "expected"), [(True, STALE), (False, 200)])
def test_the_value_of_an_omitted_field_is_bound_only_by_an_etag(under, upstream, has_etag, expected):
    def serve(views):
        upstream.default = Reply(200, {"a": 1, "views": views}, {"ETag": f'"{views}"'} if has_etag else {})

    writer = under(HELD)
    serve(1)
    writer.approve(writer.put("team/a", {"a": 2}))
    serve(2)
    assert result(writer.put("team/a", {"a": 2})) == expected


def test_a_change_of_another_field_keeps_the_approval(under, store):
    store["team/a"] = encoded({"a": 1, "b": 1})
    writer = under(HELD)
    writer.approve(writer.put("team/a", {"a": 2}, method="PATCH"))
    store["team/a"] = encoded({"a": 1, "b": 2})
    assert result(writer.put("team/a", {"a": 2}, method="PATCH")) == 200


@pytest.mark.matrix
def test_an_approved_write_waits_until_its_object_can_be_read(under, store, upstream):
    store["team/a"] = b"old\n"
    writer = under(HELD)
    writer.approve(writer.put("team/a"))
    upstream.default = Reply(503)
    assert writer.put("team/a").status_code == 503 and upstream.writes == []
    upstream.default = store
    assert result(writer.put("team/a")) == 200


@pytest.mark.matrix
def test_the_retry_of_a_write_without_effect_is_bound_too(under, store):
    store["team/a"] = b"old\n"
    writer = under(HELD)
    writer.approve(writer.put("team/a", key="k"))
    store.faults.append(Reply(429))
    assert result(writer.put("team/a", key="k")) == 429
    store["team/a"] = b"moved\n"
    assert result(writer.put("team/a", key="k")) == STALE
