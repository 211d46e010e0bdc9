"""The vectors shared with Rust and TypeScript, and the error reference."""

import psycopg
import pytest
from ringfence.fingerprint import InexactNumberError, fingerprint
from ringfence.guard import Guard, Rejection, Request, Route
from ringfence.guard._rejection import CODES
from ringfence.names import resource_id, scope

from harness import REPOSITORY

from .support import GRANTS, JWKS, outcome, vectors


def test_fingerprints():
    for case in vectors("fingerprints")["cases"]:
        request = Request(
            "PUT", "/", {"Content-Type": "application/json"}, body=case["command_json"].encode()
        )
        try:
            result = fingerprint(case["tenant"], case["resource"], case["action"], request.json())
        except InexactNumberError:
            result = "inexact_number"
        except Rejection as rejection:
            result = rejection.code
        assert result == case.get("fingerprint", case.get("error")), case["name"]


def test_names():
    for case in vectors("names")["cases"]:
        if case["id"] is None:
            with pytest.raises(ValueError, match="segments"):
                resource_id(case["name"])
        else:
            assert resource_id(case["name"]) == case["id"]
    assert scope("docs/a b/**") == "docs/a~20b/**"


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
