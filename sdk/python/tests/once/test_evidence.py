"""The signs of an effect that overrule the rejection of a function's write."""

import httpx
import pytest

from ringfence import OutcomeUnknown
from ringfence._lease.evidence import Evidence, Writes, count_write

# Python 3.10 has this class only in a backport.
Group = type("BaseExceptionGroup", (Exception,), {"__module__": "exceptiongroup"})


@pytest.mark.parametrize(
    ("cause", "is_lost"),
    [
        (httpx.ReadTimeout(""), True),
        (ConnectionResetError(), True),
        (OutcomeUnknown(""), True),
        (httpx.ConnectError(""), False),
    ],
)
def test_a_lost_response_is_found_anywhere_in_the_chain(cause, is_lost):
    explicit, implicit, group = ValueError(), ValueError(), Group()
    explicit.__cause__, implicit.__context__, group.exceptions = cause, cause, [cause, ValueError()]
    for error in (cause, explicit, implicit, group):
        assert Evidence(Writes()).suggests_effect(error) is is_lost


def test_a_timeout_from_before_the_call_is_not_evidence():
    try:
        raise TimeoutError
    except TimeoutError as earlier:
        assert not Evidence(Writes()).suggests_effect(earlier)


def test_every_write_needs_its_own_rejection():
    evidence = Evidence(Writes())
    with evidence:
        reject_first, reject_second = count_write(), count_write()
    reject_first()
    reject_first()
    assert evidence.suggests_effect(None)
    reject_second()
    assert not evidence.suggests_effect(None)


def test_a_write_from_a_thread_counts_if_it_was_made_during_the_call():
    of_run = Writes()
    reject_earlier = count_write(of_run)
    evidence = Evidence(of_run)
    assert not evidence.suggests_effect(None)

    reject = count_write(None, of_run)
    reject_earlier()
    assert evidence.suggests_effect(None)
    reject()
    assert not evidence.suggests_effect(None)


def test_a_single_write_is_evidence():
    evidence = Evidence(Writes())
    with evidence:
        count_write()
    assert evidence.suggests_effect(None)
