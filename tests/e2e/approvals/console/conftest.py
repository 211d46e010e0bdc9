"""One node and one browser for the package, and a tenant for each test."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any
from urllib.parse import urlencode

import pytest
from playwright.sync_api import Browser, Page

from approvals.rules.tenant import Tenant
from gateway.conftest import background, make_agent, make_gateway, upstream
from harness import Binaries, Cluster
from harness.cluster import IDLE_TIMERS

from .browser import Pages, launch, sign_in_code
from .tab import SharedTab

__all__ = ["background", "make_agent", "make_gateway", "upstream"]


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("console"), binaries, 1, IDLE_TIMERS)) as cluster:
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


@pytest.fixture(scope="package")
def shared_tab(browser: Browser, cluster: Cluster) -> SharedTab:
    return SharedTab(browser, cluster.urls[0])


@pytest.fixture
def open_console(
    new_page: Callable[..., Page], shared_tab: SharedTab, cleanup: ExitStack, request: pytest.FixtureRequest
) -> Callable[..., Page]:
    """Sign in with these roles of a tenant, or as "operator", and open `path` at `origin`.

    Pass `fresh=True` if the test changes the browser's clock, storage or connection.
    """

    def open_console(
        path: str,
        *roles: str,
        tenant: Tenant | None = None,
        origin: str | None = None,
        fresh: bool = False,
        **options: Any,
    ) -> Page:
        tenant = tenant or request.getfixturevalue("tenant")
        origin = origin or tenant.cluster.urls[0]
        link = f"/ui/sign-in?{urlencode({'next': path})}#code={sign_in_code(tenant, *roles)}"
        if fresh or shared_tab.in_use or origin != shared_tab.origin or options.keys() - {"viewport"}:
            page = new_page(base_url=origin, **options)
            page.goto(link)
        else:
            page = cleanup.enter_context(shared_tab.open(link, **options))
        page.locator("#content").wait_for()
        return page

    return open_console
