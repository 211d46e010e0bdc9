"""The program in docs/guides/guard-production.md."""

import json

from guard.sql.support import attempt_for

from . import runs


@runs("reseed.py")
def test_reseeding_rejects_an_earlier_grant(guide):
    earlier = attempt_for(guide.cluster.run().acquire("note/a"))
    guide.run("reseed.py")
    assert guide.sql(f"SELECT ringfence.judge('{json.dumps(earlier)}')->>'error'") == "stale_fence"
