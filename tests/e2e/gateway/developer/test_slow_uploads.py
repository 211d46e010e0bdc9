"""An upload is sent once, even if forwarding it takes longer than the client's idle limit."""

import time
from contextlib import closing

import pytest

from gateway.confine.account import plain

from ..faults.injector import Fault, matching
from ..presets.slow_link import SlowLink
from ..transparent.support import MIB
from .developer import USE_LFS

pytestmark = pytest.mark.matrix

IDLE_LIMIT_S = 5


def commit_noise(size):
    return f"head -c {size} /dev/urandom >large.bin; git add .; git commit -qm large"


def test_lfs_waits_for_a_slow_upload(developer, repository, forge):
    developer.run(f"""
        {USE_LFS}; {commit_noise(2 * MIB)}
        git config lfs.activitytimeout {IDLE_LIMIT_S}; git config lfs.transfer.maxretries 1""")
    late = Fault(lands=False, reply=forge.front.forward)
    forge.front.inject(late, matching("PUT"), meanwhile=lambda: time.sleep(IDLE_LIMIT_S + 1))

    developer.passes("git push")
    assert len(forge.front.received(matching("PUT"))) == 1 and "large.bin" in repository.files("main")


@pytest.mark.long
@pytest.mark.parametrize("setup", [USE_LFS, "git config core.compression 0"], ids=["lfs", "pack"])
def test_120_mib_cross_a_slow_link_once(developer, repository, forge, cleanup, monkeypatch, setup):
    developer.run(f"{setup}; {commit_noise(120 * MIB)}")
    link = cleanup.enter_context(closing(SlowLink(forge.front.port)))
    monkeypatch.setattr(forge.tunnel, "target", ("127.0.0.1", link.port))
    forge.front.disconnect()
    cleanup.callback(forge.front.disconnect)

    push = developer.start(plain("git push"))
    assert push.wait(400) == 0, push.stderr
    assert link.uploaded // MIB == 120 and "large.bin" in repository.files("main")
