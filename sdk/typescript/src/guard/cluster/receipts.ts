/** Signed records of decisions. They commit with the write, and reach the audit journal at least once. */
import { type KeyObject } from "node:crypto";
import { sha256 } from "../../common/hash.js";
import type { ClientBase, Pool } from "pg";
import type { Client } from "../../client.js";
import { ApiError } from "../../common/errors.js";
import type { Attempt } from "../write/attempt.js";
import type { Step } from "../database/batch.js";
import { DEADLINE_MS, inTransaction } from "../database/database.js";
import type { Realm } from "./fences.js";
import { TokenError, claimsOf, parseToken, signToken } from "./jws.js";
import type { Rejection } from "../common/rejection.js";

const TOPIC = "ringfence/receipts";
const INVALID_TOPIC = "ringfence/receipts/invalid";
const TOKEN_TYPE = "ringfence-receipt+jwt";
const MAX_TEXT_BYTES = 256;
const MAX_CHANGED_FIELDS = 64;
const SEND_TIMEOUT_MS = 5000;
const CLAIM_MS = 2 * SEND_TIMEOUT_MS;
/**
 * A claim keeps other processes from sending a batch too, without holding a connection. Its expiry is appended
 * to the message's key, which no sender uses.
 */
const CLAIM = `WITH batch AS MATERIALIZED (
    SELECT number FROM ringfence.outbox WHERE cluster = $1 AND tenant = $2 AND topic = $3
      AND coalesce(substring(key FROM ' ([0-9]+)$')::bigint, 0) < (SELECT ringfence.now_of('{}'))
    ORDER BY number LIMIT 32 FOR UPDATE SKIP LOCKED),
  claimed AS (
    UPDATE ringfence.outbox SET key = split_part(key, ' ', 1) || ' ' || (SELECT ringfence.now_of('{}') + ${CLAIM_MS})
    WHERE number = ANY (ARRAY(TABLE batch)) RETURNING number, body)
  SELECT number::text AS id, body FROM claimed ORDER BY number`;
/** An invalid receipt is set aside, or it would block the others forever. */
const SETTLE = `WITH sent AS (DELETE FROM ringfence.outbox WHERE number = ANY ($1) AND body = ANY ($2))
  UPDATE ringfence.outbox SET key = split_part(key, ' ', 1),
    topic = CASE WHEN body = $3 THEN '${INVALID_TOPIC}' ELSE topic END
  WHERE number = ANY ($1) AND body <> ALL ($2)`;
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
  "changes",
  "change_count",
  "change_scopes",
  "conflicts",
  "writer",
  "transaction",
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
  /** The claims that list the changed resources, from `ringfence.settle`. */
  written?: object | null;
  /** The `changes` of a 412. */
  conflicts?: unknown;
  error?: string;
}

/** The operation that a receipt describes. A stored record has only the required members. */
export type Subject = Pick<Attempt, "grant" | "key" | "resource" | "action" | "fingerprint"> &
  Partial<Attempt> & {
    /** The cluster that gets the receipt. Default: that of the grant. */
    journal?: string;
  };

export function rejected(rejection: Rejection | undefined): Decision {
  const { status = 500, code: error = "internal", members } = rejection ?? {};
  const conflicts = error === "stale_version" ? members?.changes : undefined;
  return { stage: "rejected", status, error, conflicts };
}

/** Adds a receipt to the outbox, in the format of the Rust guard. Does nothing without a key. */
export async function queueReceipt(
  db: ClientBase,
  key: KeyObject | undefined,
  attempt: Subject,
  decision: Decision,
): Promise<void> {
  if (!key) return;
  const [sql, values] = receiptStep(key, attempt, decision);
  await db.query(sql, values);
}

/** Returns the statement of {@link queueReceipt}. */
export function receiptStep(key: KeyObject, attempt: Subject, decision: Decision): Step {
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
  const body = signToken(
    TOKEN_TYPE,
    { ...withNulls, ...decision.written, conflicts: decision.conflicts },
    key,
  );
  const values = [attempt.journal ?? grant.iss, grant.tenant, TOPIC, sha256(body).slice(0, 32), body];
  return [
    "INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES ($1, $2, $3, $4, $5)",
    values,
  ];
}

/** Sends a batch, and returns whether there was one. */
export async function deliverReceipts(
  pool: Pool,
  client: Client,
  realm: Realm,
  signal: AbortSignal,
): Promise<boolean> {
  const query = (sql: string, values: unknown[]) =>
    inTransaction(pool, (db) => db.query<{ id: string; body: string }>(sql, values), DEADLINE_MS);
  const { rows } = await query(CLAIM, [realm.cluster, realm.tenant, TOPIC]);
  if (rows.length === 0) return false;
  const lastStart = performance.now() + CLAIM_MS - SEND_TIMEOUT_MS;
  // These are bodies, because a number can belong to another message after a failover.
  const sent: string[] = [];
  let invalid: string | undefined;
  try {
    for (const { body } of rows) {
      if (performance.now() > lastStart) break;
      await client.request("POST", "/v1/audit", {
        body: forCluster(body),
        signal,
        timeoutMs: SEND_TIMEOUT_MS,
      });
      sent.push(body);
    }
  } catch (error) {
    if (isInvalid(error)) invalid = rows[sent.length]?.body;
    throw error;
  } finally {
    await query(SETTLE, [rows.map(({ id }) => id), sent, invalid]);
  }
  return true;
}

function isInvalid(error: unknown): boolean {
  return error instanceof TokenError || (error instanceof ApiError && [400, 413].includes(error.status ?? 0));
}

function forCluster(signed: string): object {
  const claims = claimsOf(parseToken(TOKEN_TYPE, signed));
  const receipt: Record<string, unknown> = {
    operation: claims.approval ?? undefined,
    idempotency_key: claims.key_hash ?? undefined,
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
