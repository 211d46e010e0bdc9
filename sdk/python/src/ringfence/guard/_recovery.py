"""Repairs by an operator: resolving unknown effects, and reseeding a restored database."""

import json

from ._claim import UnknownEffect, stable_key
from ._database import Database
from ._effects import FREE
from ._execution import OBSERVE, finish, result_fields
from ._messages import Response
from ._receipts import Receipts, claims_of_record
from ._rejection import Json, Rejection

_UNKNOWN = """
    SELECT coalesce(jsonb_agg(to_jsonb(found) ORDER BY deadline_unix_ms), '[]')::text FROM (
        SELECT principal, key, resource, action, reference, deadline_unix_ms
        FROM ringfence.operations AS operation
        WHERE cluster = %s AND tenant = %s AND state IN ('running', 'unknown')
            AND ringfence.state_at(operation, ringfence.now_of('{}')) = 'unknown'
        ORDER BY deadline_unix_ms LIMIT %s) AS found"""
_RECORD = """
    SELECT (SELECT (to_jsonb(operation) || jsonb_build_object('state', ringfence.state_at(operation, now),
            'left_ms', deadline_unix_ms - now))::text
        FROM ringfence.operations AS operation, ringfence.now_of('{}') AS now
        WHERE cluster = %s AND tenant = %s AND principal = %s AND key = %s FOR UPDATE OF operation)"""
_LEARN = "SELECT ringfence.learn(%s, %s, CAST(%s AS jsonb), ringfence.now_of('{}'))"

Realm = tuple[str, str]


async def unknown(db: Database, realm: Realm, limit: int) -> list[UnknownEffect]:
    rows = json.loads(await db.value(_UNKNOWN, *realm, limit))
    return [UnknownEffect(stable_key=stable_key(*realm, row["principal"], row["key"]), **row) for row in rows]


async def resolve(
    db: Database,
    realm: Realm,
    receipts: Receipts | None,
    effect: UnknownEffect,
    response: Response | None,
    evidence: str,
) -> None:
    record = json.loads(await db.value(_RECORD, *realm, effect.principal, effect.key) or "null")
    if not record:
        raise Rejection("not_found", "no operation has this principal and idempotency key; list them again")
    # Evidence about an earlier claim says nothing about a later one.
    if (record["state"], record["deadline_unix_ms"]) != ("unknown", effect.deadline_unix_ms):
        raise Rejection("invalid_transition", "the operation has ended or was claimed again; list them again")
    document = {
        "grant": {"iss": realm[0], "tenant": realm[1], "principal": effect.principal},
        "key": effect.key,
    }
    if response:
        state = "succeeded" if response.status < 400 else "failed"
        await finish(db, document, state, response, evidence)
        claims = claims_of_record(record, "completed") | result_fields(response, state)
    elif (left_ms := record["left_ms"] or 0) > 0:
        detail = "the call may still be on its way; check with the provider again after the deadline"
        raise Rejection("operation_in_progress", detail, retry_after_ms=left_ms)
    else:
        await db.value(FREE, document, None)
        claims = claims_of_record(record, "rejected")
    if receipts:
        await receipts.add(db, realm[0], claims | {"from_state": "unknown", "provider_reference": evidence})


async def reseed(db: Database, grant: Json, scopes: list[str]) -> None:
    event = {"lease": grant["lease"], "fence": grant["fence"], "scopes": [{"s": s, "m": "x"} for s in scopes]}
    await db.value(OBSERVE, grant)
    await db.value(_LEARN, grant["iss"], grant["tenant"], [event])
