"""Resources from arguments, stale reads, allow lists and the freeze."""

import pytest

from harness import wait_until

from .hosts import OK, TOOL_ERROR, code, text
from .support import HOLD, raises, returns, tool_table

STALE = "stale_version"


def test_a_write_after_a_stale_read_is_rejected_with_advice_to_read_again(make_site):
    site = make_site()
    host, other = site.host(), site.host(modern=True)
    assert code(host.call("read", path="a")) == code(other.call("write", path="./x/../a")) == OK
    response = host.call("write", path="a", slot="s")
    assert code(response) == STALE and "Read the current content again" in text(response)
    assert (code(host.call("read", path="b")), code(host.call("write", path="a"))) == (OK, STALE)
    assert len(site.server.calls) == 3
    assert code(host.call("read", path="a")) == code(host.call("write", path="a", slot="s")) == OK


def test_writes_to_one_resource_never_overlap_across_replicas(make_site, background):
    site = make_site(replicas=2)
    site.server.script(HOLD)
    pending = [background.submit(site.raw(number % 2).call, "write", path="a") for number in range(6)]
    wait_until("five writes wait", lambda: len(site.resource("a")["waiting"]) == 5)
    site.server.wait_for()
    assert len(site.server.calls) == 1
    site.server.release()
    assert [code(each.result()) for each in pending] == [OK] * 6
    assert len({call["pid"] for call in site.server.calls}) == 2


def test_a_failed_read_counts_only_if_it_says_that_the_object_does_not_exist(make_site):
    site = make_site(options="version = { required = true }")
    host = site.host()
    site.server.script(returns("permission denied", isError=True), raises(-32603, "not found"))
    assert [code(host.call("read", path="a")) for _ in range(2)] == [TOOL_ERROR, -32603]
    assert code(host.call("write", path="a")) == "precondition_required"
    for number, phrase in enumerate(["ENOENT: open", "No such file", "Not Found", "it does not exist"]):
        site.server.script(returns(phrase, isError=True))
        assert [code(host.call(name, path=f"p{number}")) for name in ("read", "write")] == [TOOL_ERROR, OK]


def test_reading_another_file_does_not_clear_a_stale_read_of_a_server_with_one_resource(make_site, make_mock):
    also = 'also = [{ resource = "all/paths/{/path}", optional = true }]'
    config = make_mock().table(name="all", write=also, read=also).replace('"all/{/path}"', '"all/all"')
    site = make_site(more=config)
    host, other = site.host(upstream="all"), site.host(upstream="all")
    assert code(host.call("read", path="a")) == code(other.call("write", path="a")) == OK
    assert (code(host.call("read", path="b")), code(host.call("write", path="a"))) == (OK, STALE)
    assert code(host.call("read", path="a")) == code(host.call("write", path="a")) == OK


@pytest.mark.parametrize("option", ["stale_check = false", "creates = true"])
def test_a_tool_can_be_exempt_from_the_stale_check(make_site, option):
    site = make_site(write=option)
    host = site.host()
    assert code(host.call("read", path="a")) == code(site.host().call("book", path="a")) == OK
    assert (code(host.call("book", path="a")), code(host.call("write", path="a"))) == (STALE, OK)


def test_an_argument_that_cannot_name_a_resource_is_rejected(make_site):
    site = make_site()
    host = site.raw()
    for arguments in (
        {},
        *({"path": path} for path in (None, "../a", "a/../../b", ["a"], {"a": 1})),
    ):
        for name in ("read", "write"):
            response = host.call(name, **arguments)
            assert code(response) == "invalid_field" and "/path" in text(response), (arguments, response)
    assert [code(host.call("write", path=path)) for path in ("", ".", "/")] == ["invalid_field"] * 3
    assert site.server.calls == []
    assert code(host.call("read", path=".")) == OK


def test_a_run_sees_and_calls_only_what_its_allow_list_reaches(make_site):
    site = make_site(more=tool_table("notes", "unlisted", "admin/all"))
    host = site.host(run=site.run(allow=["notes/mine/**"]))
    assert "unlisted" in site.host().tools() and list(host.tools()) == ["read", "write", "book"]
    for name, path in (
        ("unlisted", "a"),
        ("write", "theirs"),
        ("read", "theirs"),
        ("write", "mine/../theirs"),
    ):
        assert code(host.call(name, path=path)) == "outside_allowance"
    proposer = site.host(run=site.run(allow=["notes/a"], authority="propose"))
    assert "did not run" in text(proposer.call("write", path="a")) and site.server.calls == []
    assert code(host.call("write", path="mine/a")) == code(proposer.call("read", path="a")) == OK


def test_a_freeze_stops_reads_and_writes_but_not_a_call_in_progress(make_site, background):
    site = make_site()
    host, admin = site.host(), site.tenant.admin
    site.server.script(HOLD)
    running = background.submit(host.call, "write", path="a")
    site.server.wait_for()
    admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    site.server.release()
    assert all("incident 7" in text(host.call(name, path="b")) for name in ("read", "write"))
    assert (code(running.result()), len(site.server.calls)) == (OK, 1)
    admin.call("POST", "/v1/gateway/freeze", {"frozen": False, "reason": "over"})
    assert code(host.call("write", path="b")) == OK


def test_a_write_is_audited_with_its_action_and_resource(make_site):
    site = make_site(write='action = "edit"')
    host = site.host()
    assert [code(host.call(name, path="a")) for name in ("read", "write", "book")] == [OK] * 3
    recorded = [(each["action"], each["resource"]) for each in site.operations()]
    assert recorded == [("edit", "notes/a"), ("book", "notes/a")]

    def events():
        return [record["event"] for record in site.tenant.auditor.items("/v1/audit")]

    wait_until("both writes are audited", lambda: events().count("operation.complete") == 2)
