"""Scenarios in transparent mode."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import pytest

from approvals.rules.tenant import Tenant
from harness.gateway import Gateway, MockUpstream

from .scenario import Scenario


@pytest.fixture
def make_scenario(
    tenant: Tenant, upstream: MockUpstream, make_gateway: Callable[..., Gateway], cleanup: ExitStack
) -> Callable[..., Scenario]:
    return partial(Scenario, tenant, upstream, make_gateway, cleanup)
