"""The vectors shared with Rust and TypeScript, and the error reference."""

import psycopg
from ringfence.guard import Guard, Request, Route
from ringfence.guard._common.rejection import CODES

from harness import REPOSITORY

from .support import GRANTS, JWKS, outcome


def test_grants(dsn):
    with psycopg.connect(dsn, autocommit=True) as db:
        for case in GRANTS["cases"]:
            with Guard(dsn, jwks=JWKS, tenant=GRANTS["tenant"]) as guard:
                guard._services.settings["now_unix_ms"] = case["now_unix_ms"]
                for grant in case["seen"]:
                    guard.observe(grant)
                request = Request("POST", "/", {"Ringfence-Grant": case["grant"], "Idempotency-Key": "key"})
                route = Route(case["resource"], case["action"], versioned=False)
                result = outcome(guard.execute(db, route, request, lambda write: None))
            assert result.replace("created", "permitted") == case["verdict"], case["name"]
            for table in ("marks", "lives", "fence_holders", "operations"):
                db.execute(f"DELETE FROM ringfence.{table}")


def test_error_codes_match_the_reference():
    sections = (REPOSITORY / "docs/reference/errors.md").read_text().split("## HTTP ")[1:]
    by_status = {int(section[:3]): section for section in sections}
    for code, (status, category, resolver) in CODES.items():
        assert f"| `{code}` | `{category}` | {'yes' if resolver == 'wait' else 'no'} |" in by_status[status]
