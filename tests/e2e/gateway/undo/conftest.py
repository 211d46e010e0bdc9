"""The stores, and a gateway in front of them. Each module chooses its `store`."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant

from ..presets.conftest import launch as launch
from .controllers import controllers as controllers
from .site import Site
from .stores import Documents, Store


@pytest.fixture
def store(cleanup: ExitStack) -> Store:
    return Documents(cleanup)


@pytest.fixture
def make_site(tenant: Tenant, tmp_path: Path, cleanup: ExitStack) -> Callable[..., Site]:
    return partial(Site, tenant, tmp_path, cleanup)


@pytest.fixture
def site(make_site: Callable[..., Site], store: Store) -> Site:
    return make_site(store)
