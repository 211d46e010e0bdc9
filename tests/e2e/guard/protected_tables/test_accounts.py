"""A record belongs to the application's account that made it."""

import pytest

from .support import admission, request, version, write


@pytest.mark.parametrize("business_key", [None, "order-1"])
def test_another_account_gets_no_stored_response(agent, business_key):
    attempt = request(version(agent), account="alice", business_key=business_key)
    write(agent, attempt)
    retry = attempt | {"key": "second"} if business_key else attempt
    verdicts = [admission(agent, retry | {"account": account}) for account in ("bob", "", "alice", None)]
    assert verdicts == ["fingerprint_conflict", "fingerprint_conflict", "done", "done"]


def test_record_without_an_account_matches_any(agent):
    attempt = request(version(agent))
    write(agent, attempt)
    assert admission(agent, attempt | {"account": "alice"}) == "done"
