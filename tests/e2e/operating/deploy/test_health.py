"""`health` probes one node without a token, and does not hang."""

import os
import signal
import time

# The limit is 3 s. The rest is a margin for a busy machine.
LIMIT_S = 8


def test_liveness_and_readiness(make_deployment, binaries):
    deployment = make_deployment(size=2)
    first, second = deployment.nodes

    def exit_codes():
        probe = ["health", "--config", first.config_file]
        return [binaries.cli(*probe, *flag, check=False).returncode for flag in ([], ["--ready"])]

    assert exit_codes() == [1, 1]
    first.start().wait_unready(second.peer_address)
    assert exit_codes() == [0, 1]
    second.start()
    deployment.wait_ready()
    assert exit_codes() == [0, 0]
    binaries.cli("health", "--url", first.url, "--ca-file", deployment.client / "ca.pem", "--ready")

    os.kill(first.process.pid, signal.SIGSTOP)
    started = time.monotonic()
    assert binaries.cli("health", "--config", first.config_file, check=False).returncode == 1
    assert time.monotonic() - started < LIMIT_S
