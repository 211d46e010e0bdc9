"""A store, and a gateway in front of it for each test's tenant."""

from collections.abc import Callable
from typing import Any

import pytest

from approvals.rules.tenant import Tenant
from harness.gateway import Gateway, MockUpstream

from ..transparent.support import FILES
from .support import REJECT, Store, Writer, store_config


@pytest.fixture
def store(upstream: MockUpstream) -> Store:
    upstream.default = store = Store()
    return store


@pytest.fixture
def under(
    make_gateway: Callable[..., Gateway], tenant: Tenant, upstream: MockUpstream, store: Store
) -> Callable[..., Writer]:
    """Install rules, start a replica and return a new run."""

    def start(*rules: Any, options: str = REJECT, tenant: Tenant = tenant) -> Writer:
        tenant.set_rules(*rules)
        return Writer.at(tenant, make_gateway(store_config(upstream.url, options), FILES, tenant=tenant))

    return start
