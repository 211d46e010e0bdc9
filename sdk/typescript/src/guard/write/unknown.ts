/** External effects with an unknown outcome, and their manual resolution. */
import type { Realm } from "../cluster/fences.js";
import type { GrantClaims } from "../cluster/verifier.js";
import { checkRange } from "../common/options.js";
import { Rejection } from "../common/rejection.js";
import { type HandlerResult, asResult } from "../common/response.js";
import { evaluate, inTransaction } from "../database/database.js";
import { stableKey } from "./claim.js";
import { settle, settlementOf } from "./effect.js";
import type { Engine } from "./engine.js";

const COLUMNS = `cluster, principal, key, resource, action, fingerprint, run, lease, fence, approval, reference, begun,
  deadline_unix_ms, ringfence.state_at(operations, now) AS state, deadline_unix_ms - now AS left_ms`;
const OPERATIONS = `ringfence.operations, ringfence.now_of($3) AS now WHERE tenant = $2
  AND cluster = ANY ($1::text || ARRAY(SELECT other FROM ringfence.other_clusters($1, $2) WHERE is_adopted))`;
const LIST = `ARRAY(SELECT to_jsonb(found) FROM (SELECT ${COLUMNS} FROM ${OPERATIONS}
  AND state IN ('running', 'unknown') AND ringfence.state_at(operations, now) = 'unknown'
  ORDER BY deadline_unix_ms LIMIT $4) AS found)`;
const FIND = `(SELECT to_jsonb(found) FROM (SELECT ${COLUMNS} FROM ${OPERATIONS}
  AND principal = $4 AND key = $5 AND cluster = coalesce($6, cluster)
  ORDER BY cluster <> $1, cluster LIMIT 1 FOR UPDATE OF operations) AS found)`;

/** An external effect that was claimed, and whose outcome was never recorded. */
export interface UnknownOperation {
  /** The principal that sent the request. */
  principal: string;
  /** The request's idempotency key. */
  key: string;
  /** The key under which the provider knows the effect, if it happened. */
  stableKey: string;
  /** The resource that the operation blocks. */
  resource: string;
  /** The route's action. */
  action: string;
  /** The provider's ID, if the handler set one. */
  reference: string | null;
  /** The time until which the last attempt may have been running. */
  deadline: Date | null;
  /** The ID of the cluster under which the effect was claimed, if that is not the guard's. */
  otherCluster?: string;
}

interface Row extends Omit<UnknownOperation, "stableKey" | "deadline"> {
  cluster: string;
  fingerprint: string;
  run: string;
  lease: string;
  fence: number;
  approval: string | null;
  begun: number;
  state: string;
  deadline_unix_ms: number | null;
  left_ms: number | null;
}

export async function listUnknown(engine: Engine, realm: Realm, limit: number): Promise<UnknownOperation[]> {
  checkRange("limit", limit, 1);
  const rows = await evaluate<Row[]>(engine.pool, LIST, [...scopeOf(engine, realm), limit]);
  return rows.map((row) => {
    const { principal, key, resource, action, reference, deadline_unix_ms: unixMs } = row;
    const deadline = unixMs === null ? null : new Date(unixMs);
    return {
      principal,
      key,
      stableKey: stableKey(grantOf(realm, row), key),
      resource,
      action,
      reference,
      deadline,
      ...(row.cluster !== realm.cluster && { otherCluster: row.cluster }),
    };
  });
}

export async function resolveUnknown(
  engine: Engine,
  realm: Realm,
  { principal, key, otherCluster }: Pick<UnknownOperation, "principal" | "key" | "otherCluster">,
  outcome: HandlerResult | Rejection,
  evidence: string,
): Promise<void> {
  if (!evidence?.trim()) throw new TypeError("`evidence` is empty; describe how the outcome was determined");
  const settlement = await settlementOf(outcome instanceof Rejection ? outcome : asResult(outcome));
  if (!(settlement instanceof Rejection) && settlement.state === "unknown") {
    throw new TypeError("`outcome` does not say whether the effect happened; use a status below 500");
  }
  await inTransaction(engine.pool, async (db) => {
    const row = await evaluate<Row | null>(db, FIND, [
      ...scopeOf(engine, realm),
      principal,
      key,
      otherCluster,
    ]);
    if (!row) throw new Rejection("not_found", "no operation has this principal and idempotency key");
    const { state, begun, deadline_unix_ms, resource, action, fingerprint, approval } = row;
    if (state !== "unknown") {
      throw new Rejection(
        "invalid_transition",
        `the operation is ${state}; only an unknown one can be resolved`,
      );
    }
    if (settlement instanceof Rejection && (row.left_ms ?? 0) > 0) {
      const detail = "the call may still reach the provider; check again after the operation's deadline";
      throw new Rejection("operation_in_progress", detail, { retry_after_ms: row.left_ms });
    }
    const subject = {
      grant: grantOf(realm, row),
      journal: realm.cluster,
      approval: approval === null ? undefined : { operation: approval },
      ...{ key, resource, action, fingerprint },
    };
    const details = { event: "target.resolve", fromState: state, reference: evidence } as const;
    await settle(
      db,
      engine.settings,
      subject,
      { verdict: "permitted", begun, deadline_unix_ms },
      settlement,
      details,
    );
  });
}

function scopeOf({ settings }: Engine, { cluster, tenant }: Realm): unknown[] {
  return [cluster, tenant, { now_unix_ms: settings.clock?.() }];
}

function grantOf({ tenant }: Realm, { cluster, run, principal, lease, fence }: Row): GrantClaims {
  return { iss: cluster, tenant, sub: run, principal, lease, fence };
}
