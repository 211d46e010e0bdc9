"""The gateway's fixtures, a private CA, and factories for servers and forward proxies."""

import itertools
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gateway.conftest import cluster, make_agent, make_gateway, tenant, upstream
from harness.gateway import MockUpstream

from .certificates import Certificate
from .forward_proxy import ForwardProxy

__all__ = ["cluster", "make_agent", "make_gateway", "tenant", "upstream"]


@pytest.fixture
def ca(tmp_path: Path) -> Certificate:
    return Certificate(tmp_path, is_ca=True)


@pytest.fixture
def tls(tmp_path: Path, ca: Certificate) -> ssl.SSLContext:
    """The server side of a certificate from `ca`."""
    return Certificate(tmp_path, ca).server_context()


@pytest.fixture
def make_server(cleanup: ExitStack) -> Callable[..., MockUpstream]:
    return lambda tls=None: cleanup.enter_context(closing(MockUpstream(tls)))


@pytest.fixture
def make_proxy(tmp_path: Path, cleanup: ExitStack) -> Callable[..., ForwardProxy]:
    """Start a proxy that opens tunnels only to these ports."""
    numbers = itertools.count(1)

    def make(*ports: int, authenticates: bool = True) -> ForwardProxy:
        proxy = ForwardProxy(tmp_path / f"tinyproxy-{next(numbers)}", ports, authenticates)
        return cleanup.enter_context(closing(proxy)).start()

    return make
