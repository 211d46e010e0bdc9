import itertools
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from approvals.rules.tenant import Tenant
from harness import Binaries, Process
from harness.gateway import Gateway
from harness.process import NO_SYSTEM_CAS, QUICK_GO

from ..real.support import TOOLS, confine_options


def _chooses_run(options: Sequence[object], variables: Mapping[str, object]) -> bool:
    has_option = any(
        str(option).partition("=")[0] in ("--name", "--join", "--assignment") for option in options
    )
    has_credential = str(variables["RINGFENCE_TOKEN"]).count(".") == 2
    return has_option or has_credential or "RINGFENCE_JOIN" in variables


@pytest.fixture
def launch(
    request: pytest.FixtureRequest, tenant: Tenant, binaries: Binaries, tmp_path: Path, cleanup: ExitStack
) -> Callable[..., Process]:
    """Start `ringfence exec OPTIONS -- COMMAND` in `home`, with none of the developer's settings.

    Each call is a new agent with its own `--name`, and so a new run, unless `is_named` is false or its
    options or variables choose a run. The marker `confined` adds `--confine`.
    """
    numbers = itertools.count(1)

    def start(
        gateway: Gateway | None,
        command: Sequence[object],
        *options: object,
        home: Path | None = None,
        token: str | None = None,
        env: Mapping[str, object] | None = None,
        system_cas: bool = False,
        is_named: bool = True,
    ) -> Process:
        home = home or tmp_path / "home"
        home.mkdir(exist_ok=True)
        variables = {
            "HOME": home,
            "PATH": f"{TOOLS}/bin:{os.environ['PATH']}",
            "AWS_EC2_METADATA_DISABLED": "true",
            "DO_NOT_TRACK": "1",
            **QUICK_GO,
            **tenant.cluster.cli_env(token or tenant.orchestrator.token),
            **({"RINGFENCE_GATEWAY_URL": gateway.url} if gateway else {}),
            **(env or {}),
        }
        number = next(numbers)
        if is_named and not _chooses_run(options, variables):
            options = ("--name", f"agent-{number}", *options)
        if request.node.get_closest_marker("confined"):
            # A confined command cannot work in its user's home.
            variables |= {"HOME": tmp_path, "GIT_CONFIG_GLOBAL": home / ".gitconfig"}
            options = (*confine_options(*variables), *options)
        elif gateway and not system_cas:
            variables.setdefault("SSL_CERT_FILE", NO_SYSTEM_CAS["SSL_CERT_FILE"])
        clean = ["env", "-i", "-C", home, *(f"{name}={value}" for name, value in variables.items())]
        words = [*clean, binaries.ringfence, "exec", *options, "--", *command]
        process = Process(words, tmp_path / f"exec-{number}")
        cleanup.callback(process.kill)
        return process

    return start
