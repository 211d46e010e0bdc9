/** External effects with an unknown outcome, and their manual resolution. */
import type { Realm } from "../cluster/fences.js";
import { receiptOf } from "../cluster/receipts.js";
import type { GrantClaims } from "../cluster/verifier.js";
import { checkRange } from "../common/options.js";
import { Rejection } from "../common/rejection.js";
import { type HandlerResult, asResult } from "../common/response.js";
import { type Arguments, ask, call } from "../database/calls.js";
import { callAlone } from "../database/transactions.js";
import type { Refusal } from "../database/verdict.js";
import { stableKey } from "./claim.js";
import { decisionOf, settlementOf } from "./effect.js";
import type { Engine } from "./engine.js";
import { storedChange, storedResponse } from "./records.js";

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
  deadline_unix_ms: number | null;
}

export async function listUnknown(engine: Engine, realm: Realm, limit: number): Promise<UnknownOperation[]> {
  checkRange("limit", limit, 1);
  const rows = await find(engine, realm, { max_count: Math.min(limit, 2 ** 31 - 1) });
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

  let [row] = await find(engine, realm, { principal, key });
  // The guard's own cluster can have a record of the same key.
  if (row && row.cluster !== (otherCluster ?? row.cluster)) {
    [row] = await find(engine, realm, { cluster: otherCluster, principal, key, with_adopted: false });
  }
  if (!row) throw rejectionOf({ verdict: "refused", error: "not_found" });

  const { resource, action, fingerprint } = row;
  const approval = row.approval === null ? undefined : { operation: row.approval };
  const subject = { grant: grantOf(realm, row), approval, key, resource, action, fingerprint };
  const decision = { ...decisionOf(settlement), fromState: "unknown", reference: evidence };
  const { pool, settings } = engine;
  const ending = settlement instanceof Rejection ? undefined : settlement;
  const resolution = call("ringfence.resolve_operation", {
    cluster: row.cluster,
    tenant: realm.tenant,
    principal,
    key,
    state: ending?.state ?? "freed",
    ...(ending && { ...storedResponse(ending.response, settings), ...storedChange(ending) }),
    reference: evidence,
    receipt: settings.hasReceipts ? receiptOf(subject, decision) : undefined,
    begun: row.begun,
    deadline_unix_ms: row.deadline_unix_ms ?? 0,
    journal: realm.cluster,
    now_unix_ms: settings.clock?.(),
  });
  const refusal = await callAlone<Refusal | null>(pool, resolution).finally(() => engine.activity.note());
  if (refusal) throw rejectionOf(refusal);
}

function rejectionOf({ error, state, left_ms }: Refusal): Rejection {
  if (error === "not_found")
    return new Rejection(error, "no operation has this principal and idempotency key");
  if (error === "operation_in_progress") {
    const detail = "the call may still reach the provider; check again after the operation's deadline";
    return new Rejection(error, detail, { retry_after_ms: left_ms });
  }
  return new Rejection(error, `the operation is ${state}; only an unknown one can be resolved`);
}

function find({ pool, settings }: Engine, { cluster, tenant }: Realm, named: Arguments): Promise<Row[]> {
  return ask(
    pool,
    call("ringfence.find_operations", { cluster, tenant, now_unix_ms: settings.clock?.(), ...named }),
  );
}

function grantOf({ tenant }: Realm, { cluster, run, principal, lease, fence }: Row): GrantClaims {
  return { iss: cluster, tenant, sub: run, principal, lease, fence };
}
