"""A step's claim binds the same version, and ends in the same way, as in the other clients."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from ringfence import ApprovalDenied, Error
from ringfence._common.dual import block
from ringfence._job.approval import claim_for, obtain
from ringfence.errors import from_problem

from ..support import URL, response, vectors

CLAIM = {"resource": "order/1", "action": "ship", "command": {}}


def cases_with(member):
    cases = [case for case in vectors("claims") if member in case]
    return pytest.mark.parametrize("case", cases, ids=lambda case: case["name"])


@cases_with("headers")
def test_a_claim_binds_the_writes_version(case):
    request = httpx.Request("PUT", URL, headers=case["headers"])
    claim = claim_for(request, response(409, {"error": "approval_required", **CLAIM}))
    assert claim.get("expected_version") == case["expected_version"]


@cases_with("problem")
def test_only_a_rules_rejection_of_a_claim_is_a_denial(case):
    session = SimpleNamespace(post=AsyncMock(side_effect=from_problem(case["problem"])))
    try:
        decision = block(obtain(Mock(), session, "key", CLAIM, deadline=0)).kind
    except ApprovalDenied:
        decision = "denied"
    except Error:
        decision = "error"
    assert decision == case["decision"]
