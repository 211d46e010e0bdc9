"""Finds out whether a child process can continue the work of a holder that is exiting."""

import os
import sys
from pathlib import Path

# These only serve `multiprocessing`, and stay until the program exits.
_HELPERS = (
    ("multiprocessing.resource_tracker", "_resource_tracker", "_pid"),
    ("multiprocessing.forkserver", "_forkserver", "_forkserver_pid"),
)


def may_have_live_children() -> bool:
    """Return `True` unless the system shows that there are none. This takes no lock, and reaps no child."""
    if hasattr(os, "waitid"):
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False

    # Only Linux lists the children, so that those which cannot write can be left out.
    try:
        return any(map(_can_write, _children_of("self")))
    except OSError:
        return True


def _children_of(process: str) -> list[str]:
    threads = Path("/proc", process, "task").iterdir()
    return [child for thread in threads for child in (thread / "children").read_text().split()]


def _can_write(process: str) -> bool:
    if process in _helper_ids():
        # A fork server is the parent of its workers.
        return any(map(_can_write, _children_of(process)))

    # The state follows the program's name, which is in parentheses.
    _, _, fields = Path("/proc", process, "stat").read_bytes().rpartition(b") ")
    is_zombie = fields.startswith(b"Z")
    return not is_zombie


def _helper_ids() -> set[str]:
    return {
        str(getattr(getattr(sys.modules.get(module), helper, None), field, None))
        for module, helper, field in _HELPERS
    }
