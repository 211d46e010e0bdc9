"""The positions that a write sends. sdk/typescript/test/client/positions.js reads the same vectors."""

import re

import httpx
import pytest

from ringfence._job.step import stale_condition
from ringfence._keys.route import RoutingNames, parts_of
from ringfence._request.exchange import identity_of
from ringfence._request.position_header import FOREIGN, PositionHeader
from ringfence._request.responses import READ_POSITION
from ringfence.agents._checks.conflicts import Conflicts, PositionConflict, reads_before_asking
from ringfence.agents._checks.write_positions import WritePositions, relevant_requests
from ringfence.agents._common.failures import STALE, Failure
from ringfence.agents._conversation.positions import Positions, read_receipts, service_of, without_writer
from ringfence.agents._history.label import Label

from ..support import URL, expand_positions, response, vectors
from .histories import call_of, ledger_of


def expand(text):
    text = expand_positions(text)
    return re.sub(r"W(\d)", lambda match: match[1] * 32, text).replace("FOREIGN", FOREIGN)


def positions(receipts=()):
    return Positions("job", map(expand, receipts))


def header(text=""):
    return PositionHeader.parse(expand(text))


@pytest.mark.parametrize("case", vectors("read-positions"), ids=lambda case: case["name"])
def test_the_header_matches_the_vectors(case):
    seen = positions(case["receipts"])
    seen.recall(positions(case.get("trimmed", ())))
    label = Label.parse(str(Label("call", ("a", "b"), positions=positions(case.get("earlier", ())).pin())))
    assert label.pin == ("a", "b")

    requested = {"step": header(case["requested"])} if "requested" in case else {}
    sent, _ = WritePositions(seen, label.positions, requested).choose(
        case.get("service", "shop"), "step", header(case.get("own", "")), "is_whole_origin" in case
    )
    assert re.sub("writer=(?!1{32})[0-9a-f]{32}", "writer=NEW", str(sent)) == expand(case["header"])


def writer_after(case):
    ledger, call = ledger_of(case), call_of(**case["call"])
    seen = positions(["p,shop,A1", *case.get("receipts", ())])
    requests = {"a": header("A1,writer=W1"), "b": header("A1,writer=W2")}
    requested = {each.step: requests[each.step] for each in relevant_requests(ledger, call, seen)}
    _, receipts = WritePositions.of(ledger, call, seen, requested, "secret").choose("shop", "a", header())
    return positions(receipts).header("shop").writer


@pytest.mark.parametrize("case", vectors("writers"), ids=lambda case: case["name"])
def test_the_writer_of_a_conversation(case):
    names = {expand(each): each for each in ("W1", "W2", "W3")}
    names[writer_after({"attempt": 1, "history": [], "call": {"arguments": "first"}})] = "FIRST"
    assert names.get(writer_after(case), "NEW") == case["writer"]


@pytest.mark.parametrize("case", vectors("approved-conflicts"), ids=lambda case: case["name"])
def test_the_reads_that_let_an_approved_call_ask_again(case):
    service, status = case.get("service", "shop"), case.get("status", 412)
    before, conflict = (
        [f"p,{service},A1", *case.get("seen", ())],
        PositionConflict(case.get("resources", ["line/1"])),
    )
    to_read = reads_before_asking(conflict, status, "doc/1", service, header("A1"), positions(before))
    tool = {"name": "save", "reply": str(Label("a#0", failure=Failure(STALE, status, (), to_read)))}
    entry = {"name": "a", "arguments": "a", "outcome": "not_done", "tool": tool}
    [record], conflicts = ledger_of({"attempt": 1, "history": [entry]}).records, Conflicts()
    if "attempt" not in case:
        conflicts.note_read((), positions(before))
        conflicts.note_positions(record, conflict, positions(before))

    for receipt in [*case["reads"], *case.get("other_reads", ())]:
        conflicts.note_read((), positions([receipt]))
    seen = positions([*([] if "is_new" in case else before), *case["reads"]])
    assert conflicts.lacks_read(record, seen) == case["is_held"]


def test_a_full_header_drops_its_oldest_versions_before_any_position():
    names = [f"{number:020}" for number in range(64)]
    receipts = read_receipts("shop", header(",".join(f"{name}=A1,{name};7=A1" for name in names)))
    sent = header(str(positions(["p,shop,A1", *positions(receipts).direct_receipts()]).header("shop")))
    assert (list(sent.direct), list(sent.versions)) == (names, names[-41:])


@pytest.mark.parametrize(("width", "count"), [(3, 64), (200, 25)])
def test_a_header_keeps_the_latest_direct_reads_that_fit(width, count):
    names = [f"{number:0{width}}" for number in range(70)]
    seen = positions(f"p,shop,{'a' * 20}.{int(name):013x},{name}" for name in names)
    assert list(header(str(seen.header("shop"))).direct) == names[-count:]


@pytest.mark.parametrize(
    ("received", "is_replay", "is_repetition", "following"),
    [
        ("A1,doc/1=A1,writer=W1", False, True, "A1,writer=W1"),
        ("A1,writer=W1", True, False, "A1,writer=W1"),
        ("A1,writer=W1", True, True, "A1"),
        ("A1", False, False, ""),
    ],
)
def test_only_a_conversations_own_write_gives_it_a_writer(received, is_replay, is_repetition, following):
    call = WritePositions(positions(), is_repetition=is_repetition)
    receipts = call.receipts_of("shop", header(), header(received), is_replay)
    assert str(positions(receipts).header("shop")) == expand(following)


def test_the_receipts_of_a_read_restore_its_positions():
    receipts = read_receipts("shop", header("A1,doc/1=A2"))
    assert str(positions(receipts).header("shop")) == expand("A1,doc/1=A2")


def test_only_a_position_of_a_new_epoch_is_new():
    assert positions(["p,shop,A1"]).of_new_epochs([expand("A2"), expand("B1")]) == [expand("B1")]


def test_positions_are_passed_on_without_becoming_newer():
    seen = positions(["p,shop,A1", "p,shop,A2,doc/1"])
    assert str(positions(seen.report()).header("shop")) == expand("A1")
    assert str(positions(seen.carried() + seen.direct_receipts()).header("shop")) == expand("A1,doc/1=A2")
    assert not positions(seen.direct_receipts()).header("shop").general
    assert not Positions("another job", seen.carried()).header("shop").general


def test_another_conversation_does_not_get_the_writer():
    assert without_writer(["p,shop,A1", "i,job,shop,W1"]) == ["p,shop,A1"]


def test_a_repetition_keeps_the_pin_of_the_call_that_it_repeats():
    earlier = positions(["p,shop,A1"]).pin()
    assert WritePositions(positions(["p,shop,A2"]), earlier).pin == earlier


@pytest.mark.parametrize(("is_whole_origin", "following"), [(False, "A2,writer=W1"), (True, "")])
def test_a_write_passes_on_only_the_positions_of_its_service(is_whole_origin, following):
    call = WritePositions(positions(["p,shop,A2", "p,shop,A1", "i,fd45ec28ee,shop,W1"]))
    _, receipts = call.choose("shop", "step", header(), is_whole_origin)
    assert str(positions(receipts).header("shop")) == expand(following)


@pytest.mark.parametrize(("service", "receipts"), [("shop", []), ("bank", ["p,,A2"])])
def test_the_position_of_a_response_does_not_count_as_a_read_of_its_service(service, receipts):
    call = WritePositions(positions(["p,shop,A1"]))
    received = call.receipts_of(service, header("A1,writer=W1"), header("A2,writer=W1"), is_replay=False)
    assert received == list(map(expand, receipts))


@pytest.mark.parametrize(
    ("url", "is_same_origin", "is_same_upstream"),
    [
        ("http://a.test/shop/2/notes", True, True),
        ("http://a.test/chop/1", True, False),
        ("http://b.test/shop/1", False, False),
        ("https://a.test/shop/1", False, False),
    ],
)
def test_a_service_is_an_origin_or_an_upstream_of_a_gateway(url, is_same_origin, is_same_upstream):
    assert (service_of(url, False) == service_of("http://a.test/shop/1", False)) == is_same_origin
    assert (service_of(url, True) == service_of("http://a.test/shop/1", True)) == is_same_upstream


def test_the_host_header_selects_an_upstream():
    assert service_of(URL, True, "shop.test") != service_of(URL, True, "bank.test")


def test_a_position_is_a_stale_condition_but_no_part_of_an_identity_or_a_route():
    old, new = (httpx.Request("PUT", URL, headers={READ_POSITION: expand(each)}) for each in ("A1", "A2"))
    names = RoutingNames()
    assert identity_of(old, names) == identity_of(new, names) and not parts_of(old, names)
    assert stale_condition(old, response(412)) != stale_condition(new, response(412))


def test_a_full_header_has_the_version_of_the_last_read_if_all_have_one_position():
    names, position = [f"doc/{row:036}" for row in range(70, 0, -1)], "A1-8-7-6-5-4-3-2-1"
    reads = header(",".join(f"{name}={position},{name};7={position}" for name in names))
    sent = header(str(positions(read_receipts("shop", reads)).header("shop")))
    assert list(sent.versions) == names[-8:]


def test_a_conversation_keeps_the_positions_of_a_service_that_has_moved():
    old, new = "http://old.test", "https://new.test"
    receipts = read_receipts(service_of(old, False), header("A1"))
    service = service_of(f"{new}/orders/7", False)
    assert not Positions("job", receipts).header(service).general
    assert str(Positions("job", receipts, {old: new}).header(service)) == expand("A1")
