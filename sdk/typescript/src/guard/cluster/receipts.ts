/** Records of decisions. They commit with the write, and reach the audit journal at least once. */
import { sha256 } from "../../common/hash.js";
import { receiptText } from "../common/receipt-text.js";
import type { Rejection } from "../common/rejection.js";
import type { Step } from "../database/batch.js";
import { call } from "../database/calls.js";
import type { Attempt } from "../write/attempt.js";
import type { GrantClaims } from "./verifier.js";

export const UNSIGNED_TOPIC = "ringfence/receipts/2";

export interface Decision {
  stage: "accepted" | "completed" | "replayed" | "rejected";
  status?: number;
  fromState?: string;
  reference?: string;
  headers?: [string, string][];
  state?: string;
  changed?: string[];
  /** The members that list what the handler's commits have changed. */
  written?: object | null;
  /** The `changes` of a 412. */
  conflicts?: unknown;
  error?: string;
}

/** The operation that a receipt describes. A stored record has only the required members. */
export type Subject = Pick<Attempt, "grant" | "key" | "resource" | "action" | "fingerprint"> &
  Partial<Attempt>;

/** The decision about a write that may have had an effect. */
export const UNKNOWN: Decision = {
  stage: "accepted",
  state: "unknown",
  status: 409,
  error: "outcome_unknown",
};

export function rejected(rejection: Rejection | undefined): Decision {
  const { status = 500, code: error = "internal", members } = rejection ?? {};
  const conflicts = error === "stale_version" ? members?.changes : undefined;
  return { stage: "rejected", status, error, conflicts };
}

/** Returns the body of `POST /v1/audit`. The database adds the changes of a write that it has just checked. */
export function receiptOf(subject: Subject, decision: Decision): string {
  const { grant, expected } = subject;
  return JSON.stringify({
    stage: decision.stage,
    resource: subject.resource,
    action: subject.action,
    run: grant.sub,
    lease: grant.lease,
    fence: grant.fence,
    operation: subject.approval?.operation,
    idempotency_key: `sha256:${sha256(subject.key)}`,
    fingerprint: receiptText(subject.fingerprint),
    method: subject.method,
    route: receiptText(subject.route),
    request_id: receiptText(subject.requestId),
    precondition: receiptText(expected && (expected.etag ?? "If-None-Match: *")),
    from_state: decision.fromState,
    to_state: decision.state,
    status: decision.status,
    error: receiptText(decision.error),
    changed_fields: decision.changed?.map((field) => receiptText(field) ?? "") ?? [],
    provider_reference: receiptText(decision.reference),
    resulting_etag: receiptText(decision.headers?.findLast(([name]) => name === "etag")?.[1]),
    conflicts: decision.conflicts ?? undefined,
    ...decision.written,
  });
}

/** Returns the statement that queues a receipt which ends no write. Without a receipt, there is none. */
export function postReceipt({ iss, tenant }: GrantClaims, receipt: string | undefined): Step[] {
  if (!receipt) return [];
  const message = { topics: [UNSIGNED_TOPIC], keys: [""], bodies: [receipt] };
  return [call("ringfence.post_messages", { of_cluster: iss, of_tenant: tenant, ...message })];
}
