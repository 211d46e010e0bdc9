"""Scenarios with keys. The `keyless` directory replaces `make_scenario`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant
from harness.gateway import Gateway, MockUpstream

from ..real.sshd import Sshd
from .scenario import Scenario


@pytest.fixture
def sshd(tmp_path: Path) -> Iterator[Sshd]:
    with closing(Sshd(tmp_path / "sshd")) as server:
        yield server.start()


@pytest.fixture
def make_scenario(
    tenant: Tenant,
    upstream: MockUpstream,
    sshd: Sshd,
    make_gateway: Callable[..., Gateway],
    cleanup: ExitStack,
) -> Callable[..., Scenario]:
    return partial(Scenario, tenant, upstream, sshd, make_gateway, cleanup)
