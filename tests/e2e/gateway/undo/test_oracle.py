"""The oracle accepts a correct undo, and notices each kind of wrong one."""

import pytest

from .oracle import BAD, Write, violation

OLD, OURS, THEIRS = (Write(writer, {"a": writer}) for writer in ("old", BAD, "rival"))
OUR_PATCH, THEIR_PATCH = Write(BAD, {"a": BAD}, True), Write("rival", {"b": "rival"}, True)


@pytest.mark.parametrize(
    ("writes", "during_undo", "right", "wrong", "message"),
    [
        ([OLD, OURS], [], (OLD.state, True), (OURS.state, True), "reported as back"),
        ([OLD, OURS], [], (OLD.state, True), (OURS.state, False), "uncontested"),
        ([OLD, OURS], [], (OLD.state, True), (OURS.state, None), "does not list"),
        ([OLD], [], (OLD.state, None), (None, None), "lost"),
        ([OLD, OURS, THEIRS], [], (THEIRS.state, False), (OLD.state, True), "lost"),
        ([OLD, OURS, THEIRS], [], (THEIRS.state, False), (THEIRS.state, True), "reported as back"),
        ([OLD, OURS], [THEIRS], (THEIRS.state, False), (OLD.state, True), "lost"),
        ([OLD, OURS, THEIRS, OURS], [], (OURS.state, False), (OLD.state, True), "lost"),
        ([OURS, THEIR_PATCH], [], ({"a": BAD, "b": "rival"}, False), (None, True), "lost"),
        ([OLD, OUR_PATCH, THEIR_PATCH], [], ({"a": "old", "b": "rival"}, True), (OLD.state, True), "lost"),
        ([OLD, OURS, THEIR_PATCH], [], ({"a": "old", "b": "rival"}, True), (OLD.state, True), "lost"),
    ],
)
def test_a_wrong_result_is_noticed(writes, during_undo, right, wrong, message):
    assert violation(writes, during_undo, *right) is None
    assert message in violation(writes, during_undo, *wrong)
