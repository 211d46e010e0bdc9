"""Repairs by an operator: unknown effects, a restored database, and the records of other clusters."""

from dataclasses import dataclass, fields

import psycopg

from ..._common.log import guard_log as log
from ...errors import ConfigurationError, InvalidRequest
from .._cluster.link import Realm
from .._cluster.receipts import receipt_of_record
from .._common.messages import Response
from .._common.rejection import Json, Rejection
from .._database.database import Database
from .._route.claim import UnknownEffect, stable_key
from .execution import result_fields
from .replays import storable

_EFFECT_MEMBERS = ("cluster", "principal", "key", "resource", "action", "reference", "deadline_unix_ms")
_UNDECIDED = (
    "the database has %(records)d records of another cluster, %(cluster)s, of which %(unresolved)d are "
    "unresolved, and retries of their keys are rejected; if this cluster replaces that one, call "
    '`guard.adopt("%(cluster)s")` or run '
    "`SELECT ringfence.decide_cluster('%(own)s', '%(tenant)s', '%(cluster)s', 'adopt')`; "
    "if their keys may run again, use `discard` instead of `adopt`"
)


@dataclass(frozen=True)
class Reseeded:
    """The report of `Guard.reseed`.

    Above the version floor, a new version is certain to differ from the lost ones only if the row lost at
    most 2^20 (about a million) writes. If a restore also loses an earlier reseed, as when you restore one
    backup twice, only the random size of the increase keeps the versions apart. The chance of a repeated
    version is then about one in four million for each write of the row after either reseed.

    The guard knows only the versions that guarded writes have reported. It ignores those that are 2^30 or
    more above the floor, such as timestamps. Raise such versions, and large imported ones, yourself. A signed
    32-bit column has room for at least 400 reseeds, less the numbers that your writes use. A 16-bit column
    has room for none.
    """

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
    rows = await db.call(
        "find_operations", cluster=realm[0], tenant=realm[1], max_count=min(limit, 2**31 - 1)
    )
    return [
        UnknownEffect(
            stable_key=stable_key(row["cluster"], realm[1], row["principal"], row["key"]),
            **{name: row[name] for name in _EFFECT_MEMBERS},
        )
        for row in rows
    ]


async def resolve(
    db: Database,
    realm: Realm,
    has_receipts: bool,
    effect: UnknownEffect,
    response: Response | None,
    evidence: str,
) -> None:
    cluster = effect.cluster or realm[0]
    identity = {"cluster": cluster, "tenant": realm[1], "principal": effect.principal, "key": effect.key}
    if not (records := await db.call("find_operations", **identity, with_adopted=False, for_update=True)):
        raise Rejection("not_found", "no operation has this principal and idempotency key; list them again")

    state = "freed" if not response else "succeeded" if response.status < 400 else "failed"
    stage, result = ("completed", result_fields(response, state)) if response else ("rejected", {})
    receipt = receipt_of_record(
        records[0], stage, from_state="unknown", provider_reference=evidence, **result
    )
    refusal = await db.call(
        "resolve_operation",
        **identity,
        state=state,
        **storable(response),
        reference=evidence,
        receipt=receipt if has_receipts else None,
        deadline_unix_ms=effect.deadline_unix_ms or 0,
        journal=realm[0],
    )
    if refusal and refusal["error"] == "operation_in_progress":
        detail = "the call may still be on its way; check with the provider again after the deadline"
        raise Rejection("operation_in_progress", detail, retry_after_ms=refusal["left_ms"])
    if refusal:
        raise Rejection("invalid_transition", "the operation has ended or was claimed again; list them again")


async def reseed(db: Database, grant: Json, scopes: list[str]) -> Reseeded:
    try:
        report = await db.call("reseed", claims=grant, scopes=tuple(scopes))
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
    arguments = {"of_cluster": realm[0], "of_tenant": realm[1]}
    for other in await db.call("describe_database", select="undecided::text", **arguments):
        log.warning(_UNDECIDED, other | {"own": realm[0], "tenant": realm[1]})


async def decide_cluster(db: Database, realm: Realm, other: str, decision: str) -> None:
    try:
        await db.value("SELECT ringfence.decide_cluster(%s, %s, %s, %s)", *realm, other, decision)
    except psycopg.Error as error:
        if error.sqlstate != "RF400":
            raise
        raise InvalidRequest(str(error.diag.message_primary)) from None
