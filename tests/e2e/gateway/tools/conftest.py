"""Mock MCP servers, and gateways in front of them."""

import itertools
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from approvals.rules.tenant import Tenant
from harness import Binaries, Cluster
from harness.gateway import Gateway

from .relay import Relay
from .support import STDIO, Mock, Site


@pytest.fixture
def make_mock(tmp_path: Path, cleanup: ExitStack) -> Callable[..., Mock]:
    numbers = itertools.count(1)

    def make(kind: str = STDIO, **settings: Any) -> Mock:
        return cleanup.enter_context(closing(Mock(tmp_path / f"mock-{next(numbers)}", kind, **settings)))

    return make


@pytest.fixture
def make_site(
    make_mock: Callable[..., Mock], make_gateway: Callable[..., Gateway], tenant: Tenant, cleanup: ExitStack
) -> Callable[..., Site]:
    """Start replicas for a mock or a kind of mock. `top` and `more` are TOML before and after its tables."""

    def make(
        server: Mock | str = STDIO,
        options: str = "",
        *,
        top: str = "",
        more: str = "",
        replicas: int = 1,
        files: Mapping[str, str] | None = None,
        env: Mapping[str, str] | None = None,
        **tools: str,
    ) -> Site:
        mock = make_mock(server) if isinstance(server, str) else server
        config = f"{top}\n{mock.table(options, **tools)}{more}"
        return Site(tenant, mock, [make_gateway(config, files, env=env) for _ in range(replicas)], cleanup)

    return make


@pytest.fixture
def make_relay(binaries: Binaries, cluster: Cluster, cleanup: ExitStack) -> Callable[..., Relay]:
    """Start `ringfence mcp` for a site's gateway, by default with the credential of a new run."""

    def make(site: Site, *args: object, token: str | None = None, modern: bool = False) -> Relay:
        env = cluster.cli_env(token or site.run().api.token)
        relay = Relay(binaries, env, ["--gateway", site.gateway.url, *map(str, args)], modern)
        return cleanup.enter_context(closing(relay))

    return make
