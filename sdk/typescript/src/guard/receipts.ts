/** Signed records of decisions. They commit with the write, and reach the audit journal at least once. */
import { type KeyObject, createHash } from "node:crypto";
import type { ClientBase, Pool } from "pg";
import type { Client } from "../client.js";
import { ApiError } from "../errors.js";
import type { Attempt } from "./attempt.js";
import { inTransaction } from "./database.js";
import type { Realm } from "./fences.js";
import { TokenError, claimsOf, parseToken, signToken } from "./jws.js";
import type { Rejection } from "./rejection.js";

const TOPIC = "ringfence/receipts";
const INVALID_TOPIC = "ringfence/receipts/invalid";
const TOKEN_TYPE = "ringfence-receipt+jwt";
const MAX_TEXT_BYTES = 256;
const MAX_CHANGED_FIELDS = 64;
const SEND_TIMEOUT_MS = 5000;
const PENDING = `SELECT number::text AS id, body FROM ringfence.outbox
  WHERE cluster = $1 AND tenant = $2 AND topic = $3 ORDER BY number LIMIT 32 FOR UPDATE SKIP LOCKED`;
const EXACT_CLAIMS = [
  "stage",
  "resource",
  "action",
  "run",
  "lease",
  "fence",
  "from_state",
  "to_state",
  "status",
];
const TEXT_CLAIMS = [
  "method",
  "route",
  "request_id",
  "fingerprint",
  "precondition",
  "provider_reference",
  "resulting_etag",
  "error",
];

export interface Decision {
  stage: "accepted" | "completed" | "replayed" | "rejected";
  event?: "target.resolve";
  status?: number;
  fromState?: string;
  reference?: string;
  headers?: [string, string][];
  state?: string;
  changed?: string[];
  error?: string;
}

/** The operation that a receipt describes. A stored record has only the required members. */
export type Subject = Pick<Attempt, "grant" | "key" | "resource" | "action" | "fingerprint"> &
  Partial<Attempt>;

export function rejected(rejection: Rejection | undefined): Decision {
  return { stage: "rejected", status: rejection?.status ?? 500, error: rejection?.code ?? "internal" };
}

/** Adds a receipt to the outbox, in the format of the Rust guard. Does nothing without a key. */
export async function queueReceipt(
  db: ClientBase,
  key: KeyObject | undefined,
  attempt: Subject,
  decision: Decision,
): Promise<void> {
  if (!key) return;
  const { grant, expected } = attempt;
  const claims = {
    at: new Date().toISOString(),
    tenant: grant.tenant,
    principal: grant.principal,
    run: grant.sub,
    request_id: attempt.requestId,
    stage: decision.stage,
    event: decision.event ?? "target.write",
    resource: attempt.resource,
    action: attempt.action,
    method: attempt.method,
    route: attempt.route,
    lease: grant.lease,
    fence: grant.fence,
    approval: attempt.approval?.operation,
    key_hash: `sha256:${sha256(attempt.key)}`,
    fingerprint: attempt.fingerprint,
    from_state: decision.fromState,
    to_state: decision.state,
    precondition: expected && (expected.etag ?? "If-None-Match: *"),
    changed_fields: decision.changed ?? [],
    provider_reference: decision.reference,
    status: decision.status,
    error: decision.error,
    resulting_etag: new Map(decision.headers).get("etag"),
    key_warning: attempt.keyWarning,
  };
  const withNulls = Object.fromEntries(Object.entries(claims).map(([name, value]) => [name, value ?? null]));
  const body = signToken(TOKEN_TYPE, withNulls, key);
  const values = [grant.iss, grant.tenant, TOPIC, sha256(body).slice(0, 32), body];
  await db.query(
    "INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES ($1, $2, $3, $4, $5)",
    values,
  );
}

/** Sends a batch, and returns whether there was one. Row locks keep other processes from sending it too. */
export async function deliverReceipts(
  pool: Pool,
  client: Client,
  realm: Realm,
  signal: AbortSignal,
): Promise<boolean> {
  const result = await inTransaction(pool, async (db) => {
    // Releases the rows if this host dies.
    await db.query("SET LOCAL idle_in_transaction_session_timeout = '30s'");
    const { rows } = await db.query<{ id: string; body: string }>(PENDING, [
      realm.cluster,
      realm.tenant,
      TOPIC,
    ]);
    for (const { id, body } of rows) {
      try {
        await client.request("POST", "/v1/audit", {
          body: forCluster(body),
          signal,
          timeoutMs: SEND_TIMEOUT_MS,
        });
      } catch (error) {
        // Commit the progress so far. An invalid receipt is set aside, or it would block the others forever.
        if (isInvalid(error)) {
          await db.query("UPDATE ringfence.outbox SET topic = $2 WHERE number = $1", [id, INVALID_TOPIC]);
        }
        return { error };
      }
      await db.query("DELETE FROM ringfence.outbox WHERE number = $1", [id]);
    }
    return rows.length > 0;
  });
  if (typeof result !== "boolean") throw result.error;
  return result;
}

function isInvalid(error: unknown): boolean {
  return error instanceof TokenError || (error instanceof ApiError && [400, 413].includes(error.status ?? 0));
}

function forCluster(signed: string): object {
  const claims = claimsOf(parseToken(TOKEN_TYPE, signed));
  const receipt: Record<string, unknown> = {
    operation: claims.approval ?? undefined,
    changed_fields: (claims.changed_fields as unknown[]).slice(0, MAX_CHANGED_FIELDS).map(shorten),
  };
  for (const name of EXACT_CLAIMS) receipt[name] = claims[name] ?? undefined;
  for (const name of TEXT_CLAIMS) receipt[name] = claims[name] ? shorten(claims[name]) : undefined;
  return receipt;
}

function shorten(value: unknown): string {
  const line = String(value).replace(/\p{Control}/gu, " ");
  return line.slice(0, new TextEncoder().encodeInto(line, new Uint8Array(MAX_TEXT_BYTES)).read);
}

function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}
