"""The positions that a run adds to its writes, and the header in which they travel."""

import re

import pytest

from ringfence._job.step_reads import saved_in
from ringfence._request.invocation_reads import InvocationReads
from ringfence._request.position_header import FOREIGN, PositionHeader, shorten_joined
from ringfence._request.remembered import Reader, RememberedReads, direct_reads, url_of

from .support import expand_positions, vectors


def cases_with(field):
    cases = [case for case in vectors("remembered-reads") if field in case]
    return pytest.mark.parametrize("case", cases, ids=lambda case: case["name"])


def expand(text):
    text = expand_positions(text)
    return re.sub(r"W(\d)", lambda match: match[1] * 32, text).replace("FOREIGN", FOREIGN)


def header(text):
    return PositionHeader.parse(expand(text))


@cases_with("parse")
def test_a_header_is_formatted(case):
    assert str(header(case["parse"])) == expand(case["header"])


@cases_with("rows")
def test_a_long_header_keeps_its_latest_reads(case):
    names, position = [f"doc/{row:0{case['key_chars']}}" for row in range(case["rows"])], case["position"]
    joined = expand(",".join(f"{name}={position},{name};7={position}" for name in names))
    text = shorten_joined(joined) if "is_joined" in case else str(header(joined))

    sent = header(text)
    assert len(text) <= 8160
    assert (list(sent.direct), list(sent.versions)) == (names[-case["direct"] :], names[-case["versions"] :])


def test_two_versions_of_a_resource_are_dropped_together():
    others = [f"doc/{row:036};7=A1" for row in range(104)]
    assert "doc/1;" not in shorten_joined(expand(",".join(["doc/1;3=A1", *others, "doc/1=A1,doc/1;4=A1"])))


@cases_with("stored")
def test_the_stored_positions_of_a_step_are_parsed(case):
    assert saved_in(case["stored"]) == case["saved"]


@cases_with("invocation")
def test_a_write_has_the_positions_of_its_invocation(case):
    run, reads = RememberedReads(), InvocationReads()
    drafts = [it and {name: expand(each) for name, each in it.items()} for it in case.get("drafts", [])]
    for draft in drafts:
        run.restore(Reader(), draft)
    for read in [*case.get("run", []), *case["invocation"]]:
        run.note_read(read.get("origin", "shop"), "/", header(read["read"]))
    for number, read in enumerate(case["invocation"]):
        reads.note(header(read["read"]), 10 * number - (9 if "overlaps" in read else 0), 10 * number + 5)

    sent, finality = reads.header(run.oldest_at("shop"), drafts, "N1")
    assert (str(sent), finality) == (expand(case["header"]), case.get("final"))


@cases_with("invocation_rows")
def test_an_invocation_has_a_limit_on_direct_reads(case):
    reads, position = InvocationReads(), expand(case["position"])
    for row in range(case["invocation_rows"]):
        reads.note(header(f"doc/{row:0{case['key_chars']}}={case['position']}"), row, row)
    sent, _ = reads.header([position], [], "1" * 32)
    assert sent.has_room_for_reads == case["is_sent"]


@cases_with("events")
def test_a_write_has_the_positions_of_its_run(case):
    reads, readers, refreshed, writers = RememberedReads(), {"main": Reader(), "other": Reader()}, {}, {}

    def named(text):
        random = r"(?<=writer=)(?!1{32})\w{32}"
        return re.sub(random, lambda match: writers.setdefault(match[0], f"N{len(writers) + 1}"), str(text))

    for number, event in enumerate(case["events"]):
        origin, reader = event.get("origin", "shop"), readers[event.get("reader", "main")]
        if "read" in event:
            reads.note_read(origin, event["path"], header(event["read"]))
            reader.actions.note_read(url_of(origin, event["path"]))
            reader.actions.note_shown(url_of(origin, event["path"]), header(event["read"]).direct)
            for each in reader.refresh(direct_reads(header(event["read"]))).values():
                refreshed |= each
        elif "save" in event:
            saved = {name: named(each) for name, each in reads.save(reader, refreshed).items()}
            assert saved == {name: expand(each) for name, each in event["save"].items()}
        elif "replay" in event:
            reader.actions.replay(event["replay"])
        elif "restore" in event:
            saved = event["restore"]
            reads.restore(reader, saved and {name: expand(each) for name, each in saved.items()})
        else:
            method, body = event.get("method", "PUT"), event.get("body", str(number))
            write = reads.begin(origin, event["write"], reader, method, body)
            for send in event["sends"]:
                assert named(write.sent) == expand(send["header"])
                must_resend = reads.note_rejection(write, send.get("error"), send.get("resources", []))
                assert must_resend == (send is not event["sends"][-1])
                if "error" not in send:
                    reads.note_success(write, header(send.get("received", "")), "is_replay" in send)
                    changes = send.get("resource", ""), send.get("changed")
                    is_save = method == "PUT" and "is_replay" not in send
                    events = reader.actions.note_changes(write.url, *changes, is_save)
                    assert events == send.get("stored", events)
