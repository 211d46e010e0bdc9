"""Released tests that reach into a private module follow it when it moves, so that their checks still run."""

import re
from pathlib import Path

# The text in any release, and what replaces it today.
MOVED = {
    "ringfence._cancel": "ringfence._job.cancel",
    "ringfence._dual": "ringfence._common.dual",
    "ringfence._log": "ringfence._common.log",
    "ringfence._session": "ringfence._transport.session",
    "ringfence._strict.lookup": "ringfence._job.lookup",
    "ringfence._strict.route": "ringfence._keys.route",
    "ringfence.guard._database": "ringfence.guard._database.database",
    "ringfence.guard._etags": "ringfence.guard._protection.etags",
    "ringfence.guard._further": "ringfence.guard._route.further",
    "ringfence.guard._keys": "ringfence.guard._cluster.keys",
    "ringfence.guard._link": "ringfence.guard._cluster.link",
    "ringfence.guard._lookup": "ringfence.guard._write.lookup",
    "ringfence.guard._positions": "ringfence.guard._protection.positions",
    "ringfence.guard._rejection": "ringfence.guard._common.rejection",
    "ringfence._write_keys import job_key": "ringfence._superseded.job_numbers import job_key",
    "ringfence.guard import _django_models": "ringfence.guard._django import models as _django_models",
    "dist/cancel.js": "dist/job/cancel.js",
    "dist/fingerprint.js": "dist/common/fingerprint.js",
    "dist/guard/claim.js": "dist/guard/write/claim.js",
    "dist/guard/codes.js": "dist/guard/common/codes.js",
    "dist/guard/database.js": "dist/guard/database/database.js",
    "dist/guard/further.js": "dist/guard/route/further.js",
    "dist/guard/json.js": "dist/guard/route/json.js",
    "dist/guard/jws.js": "dist/guard/cluster/jws.js",
    "dist/guard/receipts.js": "dist/guard/cluster/receipts.js",
    "dist/guard/replays.js": "dist/guard/common/replays.js",
    "dist/guard/statements.js": "dist/guard/database/statements.js",
    "dist/job/route.js": "dist/request/route.js",
    "dist/names.js": "dist/common/names.js",
    "dist/strict/route.js": "dist/request/route.js",
}
_OLD = re.compile("|".join(rf"\b{re.escape(old)}\b" for old in sorted(MOVED, key=len, reverse=True)))


def sources(tree: Path) -> list[Path]:
    """Return the test code that a suite can run. A release's own `compat` tests are in no suite."""
    files = [*tree.glob("tests/e2e/**/*.py"), *tree.glob("sdk/typescript/test/**/*.js")]
    return [file for file in files if not file.is_relative_to(tree / "tests/e2e/compat")]


def follow_moves(tree: Path) -> None:
    for file in sources(tree):
        text, count = _OLD.subn(lambda old: MOVED[old[0]], file.read_text())
        if count:
            file.write_text(text)
