"""Which freezes stop a compact grant."""

import pytest

from ringfence.guard._cluster.freezes import freeze_reason

GROUPS = [{"s": "shop/order", "m": "x", "n": ["", "7"]}, {"s": "shop/product", "m": "s", "n": ["1"]}]


def reason(scope):
    return freeze_reason({"scopes": [], "groups": GROUPS}, [{"number": 1, "scope": scope, "reason": "audit"}])


@pytest.mark.parametrize("scope", ["shop/order/7", "shop/order", "shop/**", None])
def test_a_freeze_stops_a_grant_that_writes_its_scope(scope):
    assert reason(scope) == "audit"


@pytest.mark.parametrize("scope", ["shop/order/70", "shop/product/1", "shop/orders/**"])
def test_a_freeze_spares_a_grant_that_only_reads_its_scope_or_writes_others(scope):
    assert reason(scope) is None
