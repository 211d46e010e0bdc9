"""The programs in docs/guides/tutorial.md, in the order of its steps."""

import os
import signal
from pathlib import Path

from harness import wait_until
from harness.api import HTTP

from ..pages import blocks
from . import runs


def is_stopped(process):
    return "State:\tT" in Path(f"/proc/{process.pid}/status").read_text()


@runs("service.py", "agent.py")
def test_paused_holder_is_rejected(guide):
    _up, first_write, takeover = blocks("guides/tutorial.md", "sh")
    pause, second_write, _fg = takeover.splitlines()
    accepted, *rejected = blocks("guides/tutorial.md", "text")[1].splitlines(keepends=True)
    # The reader sets no variable, and runs the programs beside the cluster's directory.
    (guide.directory / "ringfence-data").symlink_to(guide.env.pop("RINGFENCE_DIR"))

    service = guide.serve("service.py")
    assert HTTP.post(guide.url(), content="No lease").is_client_error
    guide.run("agent.py", command=first_write)

    paused = guide.start("agent.py", command=f"exec {pause}")
    wait_until("the holder has stopped itself", lambda: is_stopped(paused))
    guide.run("agent.py", command=second_write, output=accepted)
    os.kill(paused.pid, signal.SIGCONT)
    guide.finish("agent.py", paused, output="".join(rejected))
    assert service.stdout == "opened ticket: Disk full\nopened ticket: Took over\n"
