"""Makes a handler's advisory locks last until the guard's commit.

A handler unlocks after what it takes for its commit. The next holder would not see its rows yet.
"""

import re

RETAIN = "SELECT ringfence.retain_advisory_locks()"
# A stored function can hide the unlock, so a handler's commit retains the locks too. Most handlers have
# none, and must still be able to commit under a role that cannot use our schema.
RETAIN_AT_COMMIT = """DO $$ BEGIN
    IF has_schema_privilege('ringfence', 'USAGE') THEN PERFORM ringfence.retain_advisory_locks(); END IF;
END $$"""

_UNLOCK = re.compile(r"\bpg_advisory_unlock", re.IGNORECASE)


def unlocks(query: str) -> bool:
    return bool(_UNLOCK.search(query))
