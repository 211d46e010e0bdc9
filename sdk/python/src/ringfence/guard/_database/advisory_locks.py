"""Makes a handler's advisory locks last until the guard's commit.

A handler unlocks after what it takes for its commit. The next holder would not see its rows yet.
"""

import re

RETAIN = "SELECT ringfence.checkpoint(checks_changes => false, retains_locks => true)"

_UNLOCK = re.compile(r"\bpg_advisory_unlock", re.IGNORECASE)


def unlocks(query: str) -> bool:
    return bool(_UNLOCK.search(query))
