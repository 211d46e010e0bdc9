"""One three-node cluster and one browser for the package, and a tenant for each test."""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlencode

import pytest
from playwright.sync_api import Browser, Page

from approvals.tenant import Tenant
from gateway.conftest import background, make_agent, make_gateway, upstream
from harness import Binaries, Cluster

from .browser import Pages, launch, sign_in_code

__all__ = ["background", "make_agent", "make_gateway", "upstream"]


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("console"), binaries)) as cluster:
        yield cluster.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    return Tenant(cluster)


# Playwright occupies this thread's event loop, so it must stop before other packages run asyncio tests.
@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    with launch() as browser:
        yield browser


@pytest.fixture
def new_page(browser: Browser) -> Iterator[Callable[..., Page]]:
    """Open a blank page with its own cookies. An uncaught error or a CSP violation fails the test."""
    with closing(Pages(browser)) as pages:
        yield pages.new
    assert pages.errors == []


@pytest.fixture
def open_console(new_page: Callable[..., Page], request: pytest.FixtureRequest) -> Callable[..., Page]:
    """Sign in with these roles of a tenant, or as "operator", and open `path` at `origin`."""

    def open_console(
        path: str, *roles: str, tenant: Tenant | None = None, origin: str | None = None, **options: Any
    ) -> Page:
        tenant = tenant or request.getfixturevalue("tenant")
        page = new_page(base_url=origin or tenant.cluster.urls[0], **options)
        page.goto(f"/ui/sign-in?{urlencode({'next': path})}#code={sign_in_code(tenant, *roles)}")
        page.locator("#content").wait_for()
        return page

    return open_console
