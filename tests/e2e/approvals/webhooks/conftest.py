"""One node with several webhooks for the package, and a tenant for each test."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant
from harness import Binaries, Cluster

from .receiver import Receiver
from .support import CONSOLE, FILTERED_TENANT, gated_tenant


@pytest.fixture(scope="package")
def receivers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Receiver]]:
    directory = tmp_path_factory.mktemp("receivers")
    with ExitStack() as stack:
        names = ["all", "brief", "slack", "filtered", "faulty", "jobs"]
        yield {name: stack.enter_context(closing(Receiver(name, directory))).start() for name in names}


@pytest.fixture(scope="package")
def cluster(
    tmp_path_factory: pytest.TempPathFactory, binaries: Binaries, receivers: dict[str, Receiver]
) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("webhooks")
    (directory / "slack.url").touch(0o600)
    (directory / "slack.url").write_text(receivers["slack"].url + "\n")
    webhooks = [
        receivers["all"].config(),
        receivers["brief"].config(details=False),
        receivers["slack"].config(format="slack", url=None, url_file="slack.url", secret_file=None),
        receivers["filtered"].config(events=["gateway.unfreeze"], tenants=[FILTERED_TENANT]),
        receivers["faulty"].config(),
        receivers["jobs"].config(events=["job.stuck", "job.unapplied", "gateway.freeze", "gateway.unfreeze"]),
    ]
    with closing(Cluster(directory, binaries, 1, {"webhooks": webhooks, "console.url": CONSOLE})) as cluster:
        cluster.nodes[0].env["RINGFENCE_LOG"] = "info,ringfence=debug"
        yield cluster.start()


@pytest.fixture
def tenant(cluster: Cluster) -> Tenant:
    return gated_tenant(cluster)


@pytest.fixture
def receiver(receivers: dict[str, Receiver]) -> Receiver:
    """The receiver of the default events, in JSON."""
    return receivers["all"]


@pytest.fixture
def pager(tmp_path: Path, cleanup: ExitStack) -> Receiver:
    """A receiver that is not started, for a test with its own cluster."""
    return cleanup.enter_context(closing(Receiver("pager", tmp_path)))


@pytest.fixture
def faulty(receivers: dict[str, Receiver]) -> Iterator[Receiver]:
    """A receiver whose responses the test may change."""
    receiver = receivers["faulty"]
    receiver.release.clear()
    yield receiver
    receiver.respond = lambda _: 204
    receiver.release.set()
