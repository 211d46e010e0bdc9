"""Repairs by an operator: unknown effects, a restored database, and the records of other clusters."""

import json
from dataclasses import dataclass, fields

import psycopg

from ..._common.log import guard_log as log
from ...errors import ConfigurationError, InvalidRequest
from .._cluster.link import Realm
from .._cluster.receipts import Receipts, claims_of_record
from .._common.messages import Response
from .._common.rejection import Json, Rejection
from .._database.database import Database
from .._route.claim import UnknownEffect, stable_key
from .effects import FREE
from .execution import finish, result_fields

_UNKNOWN = """
    SELECT coalesce(jsonb_agg(to_jsonb(found) ORDER BY deadline_unix_ms), '[]')::text FROM (
        SELECT cluster, principal, key, resource, action, reference, deadline_unix_ms
        FROM ringfence.operations AS operation, CAST(%s AS text) AS own, CAST(%s AS text) AS of_tenant
        WHERE cluster = ANY (
            own || ARRAY(SELECT other FROM ringfence.other_clusters(own, of_tenant) WHERE is_adopted))
            AND tenant = of_tenant AND state IN ('running', 'unknown')
            AND ringfence.state_at(operation, ringfence.now_of('{}')) = 'unknown'
        ORDER BY deadline_unix_ms LIMIT %s) AS found"""
_RECORD = """
    SELECT (SELECT (to_jsonb(operation) || jsonb_build_object('state', ringfence.state_at(operation, now),
            'left_ms', deadline_unix_ms - now))::text
        FROM ringfence.operations AS operation, ringfence.now_of('{}') AS now
        WHERE cluster = %s AND tenant = %s AND principal = %s AND key = %s FOR UPDATE OF operation)"""
_RESEED = """
    SELECT ringfence.reseed(ringfence.expand_grant(CAST(%s AS jsonb)),
        ARRAY(SELECT jsonb_array_elements_text(CAST(%s AS jsonb))))::text"""
_UNDECIDED = (
    "the database has %(records)d records of another cluster, %(cluster)s, of which %(unresolved)d are "
    "unresolved, and retries of their keys are rejected; if this cluster replaces that one, call "
    '`guard.adopt("%(cluster)s")` or run '
    "`SELECT ringfence.decide_cluster('%(own)s', '%(tenant)s', '%(cluster)s', 'adopt')`; "
    "if their keys may run again, use `discard` instead of `adopt`"
)


@dataclass(frozen=True)
class Reseeded:
    """The report of `Guard.reseed`."""

    fence: int
    """The fencing token below which grants are now rejected."""
    previous_fence: int | None
    """The highest fencing token that a holder had presented to the database."""
    scopes: list[str]
    """The protected scopes."""
    resources: int
    """The number of resources with a recorded write."""
    uncovered: int
    """The number of those resources outside `scopes`."""
    version_floor: int
    """The number above which versions continue."""


async def unknown(db: Database, realm: Realm, limit: int) -> list[UnknownEffect]:
    rows = json.loads(await db.value(_UNKNOWN, *realm, limit))
    return [
        UnknownEffect(stable_key=stable_key(row["cluster"], realm[1], row["principal"], row["key"]), **row)
        for row in rows
    ]


async def resolve(
    db: Database,
    realm: Realm,
    receipts: Receipts | None,
    effect: UnknownEffect,
    response: Response | None,
    evidence: str,
) -> None:
    cluster = effect.cluster or realm[0]
    record = json.loads(await db.value(_RECORD, cluster, realm[1], effect.principal, effect.key) or "null")
    if not record:
        raise Rejection("not_found", "no operation has this principal and idempotency key; list them again")
    # Evidence about an earlier claim says nothing about a later one.
    if (record["state"], record["deadline_unix_ms"]) != ("unknown", effect.deadline_unix_ms):
        raise Rejection("invalid_transition", "the operation has ended or was claimed again; list them again")
    document = {
        "grant": {"iss": cluster, "tenant": realm[1], "principal": effect.principal},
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


async def reseed(db: Database, grant: Json, scopes: list[str]) -> Reseeded:
    try:
        report = json.loads(await db.value(_RESEED, grant, scopes))
    except psycopg.Error as error:
        if error.sqlstate != "RF500":
            raise
        raise ConfigurationError(str(error.diag.message_primary)) from None
    return Reseeded(**{each.name: report[each.name] for each in fields(Reseeded)})


def log_reseed(report: Reseeded, requested: list[str]) -> None:
    log.info("reseeded the database: %s", report)
    if not report.resources:
        log.warning(
            "the database has no record of a guarded write; "
            "if the backup left out the schema ringfence, retried writes will run twice"
        )
    if "**" in report.scopes and "**" not in requested:
        log.warning("the scopes %s cover no written resource, so all scopes were reseeded", requested)
    if report.uncovered:
        message = "the scopes %s leave %d of %d resources unprotected; reseed again without scopes"
        log.warning(message, requested, report.uncovered, report.resources)


async def warn_of_other_clusters(db: Database, realm: Realm) -> None:
    for other in json.loads(await db.value("SELECT ringfence.undecided_clusters(%s, %s)::text", *realm)):
        log.warning(_UNDECIDED, other | {"own": realm[0], "tenant": realm[1]})


async def decide_cluster(db: Database, realm: Realm, other: str, decision: str) -> None:
    try:
        await db.value("SELECT ringfence.decide_cluster(%s, %s, %s, %s)", *realm, other, decision)
    except psycopg.Error as error:
        if error.sqlstate != "RF400":
            raise
        raise InvalidRequest(str(error.diag.message_primary)) from None
