"""The comparison of what two releases show of one state."""

import pytest

from .state import MAX_DETAIL, assert_preserved


def cut(cause, advice):
    return {"detail": f"{cause}; read it again and {advice}".rjust(MAX_DETAIL, "x")}


def test_a_detail_that_is_cut_inside_its_advice_may_change_only_that():
    old = cut("ann wrote", "redo the ")
    assert_preserved(old, cut("ann wrote", "decide ag"))
    with pytest.raises(AssertionError):
        assert_preserved(old, cut("bob wrote", "decide ag"))
