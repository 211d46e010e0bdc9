"""A test with `testbed` has one expectation for all wrappers, so its bare case checks that expectation."""

import os
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant
from harness import Binaries, Cluster
from harness.gateway import Gateway, MockUpstream

from ..presets.conftest import launch as launch
from ..presets.exec_support import api_config
from ..real.support import TOOLS, confine_options
from ..transparent.support import FILES
from .shell import Shell
from .testbed import BARE, CONFINED, RECORDER, Testbed


@pytest.fixture(scope="package")
def shared_env(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The variables of a tenant and a gateway, for the tests that inspect neither."""
    tenant, directory = Tenant(cluster), tmp_path_factory.mktemp("terminal")
    with ExitStack() as stack:
        upstream = stack.enter_context(closing(MockUpstream()))
        gateway = Gateway(directory, cluster, api_config(upstream.url), FILES, tenant.name)
        stack.callback(gateway.kill)
        yield {
            **cluster.cli_env(tenant.orchestrator.token),
            "RINGFENCE_GATEWAY_URL": gateway.start().url,
            "TMPDIR": stack.enter_context(tempfile.TemporaryDirectory()),
        }


@pytest.fixture(params=[BARE, "exec", "lease exec", CONFINED])
def wrapper(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def testbed(
    wrapper: str, shared_env: dict[str, str], binaries: Binaries, tmp_path: Path, cleanup: ExitStack
) -> Testbed:
    scope = f"job/{uuid.uuid4().hex}"
    wrap = {
        "bare": "",
        "exec": f"ringfence exec --name {scope} --",
        "confined": f"ringfence exec --name {scope} {' '.join(confine_options())} --read={RECORDER} --",
        "lease exec": f"ringfence lease exec --scope {scope} --ttl 60s --",
    }[wrapper]
    path = f"{binaries.ringfence.parent}:{TOOLS}/bin:{os.environ['PATH']}"
    return Testbed(tmp_path / "home", wrap.split(), shared_env | {"PATH": path, "SCOPE": scope}, cleanup)


@pytest.fixture
def shell(testbed: Testbed) -> Shell:
    return testbed.open_shell()
