"""The programs in docs/guides/tutorial.md, in the order of its steps."""

import os
import signal
from pathlib import Path

from harness import wait_until

from ..pages import blocks
from . import runs


def is_stopped(process):
    return "State:\tT" in Path(f"/proc/{process.pid}/status").read_text()


@runs("hold.py", "tickets.py", "write.py", "paused.py")
def test_paused_holder_is_rejected(guide):
    *_, first_write, takeover, list_tickets = blocks("guides/tutorial.md", "sh")
    pause, second_write, _fg = takeover.splitlines()

    guide.run("hold.py")
    guide.run("hold.py", output=1)

    guide.example("tickets")
    guide.run("write.py", command=first_write)

    paused = guide.start("paused.py", command=f"exec {pause}")
    wait_until("the holder has stopped itself", lambda: is_stopped(paused))
    guide.run("write.py", command=second_write, output="201 Took over\n")
    os.kill(paused.pid, signal.SIGCONT)
    guide.finish("paused.py", paused)
    assert guide.shell(list_tickets) == guide.programs["paused.py"].outputs[1]
