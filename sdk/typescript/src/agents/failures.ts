/** Classifies the failure of a write. */
import { problemOf } from "../request/evidence.js";

export const REFUSING_STATUSES = [400, 404, 410, 422];
const INVALID_COMMANDS = [
  "duplicate_field",
  "inexact_number",
  "invalid_field",
  "invalid_resource",
  "invariant_violated",
  "malformed_json",
  "mutable_reference",
  "unknown_field",
];

export interface Failure {
  /**
   * After `unread`, the gateway requires a read that the conversation has not made in this job. After `unrouted`, the guard
   * or the gateway has no such route for agents. Without `allowUnapplied`, these two count as `other`, so that no program
   * finishes a job that it left open. After `slot_used`, the call has finished without a write, because another has used
   * its run-once slot.
   */
  kind: "refused" | "denied" | "pending" | "stale" | "unread" | "unrouted" | "slot_used" | "other";
  status?: number;
  /** Digests of the resource and the target of the write. */
  subjects: string[];
}

export function isFinal({ kind }: Failure): boolean {
  return kind === "refused" || kind === "denied";
}

export function isOutage(status: number): boolean {
  return status === 408 || status === 429 || status >= 499;
}

export async function kindOf(response: Response, isGateway: boolean): Promise<Failure["kind"]> {
  const { status, headers } = response;
  const problem = await problemOf(response).catch(() => undefined);
  if (!problem) return "other";
  const gatewayCode = headers.get("Ringfence-Error");
  const code = gatewayCode ?? (problem.category && problem.resolver && problem.error);

  if (status === 412 || code === "stale_version" || (status === 428 && headers.has("Ringfence-Resource")))
    return "stale";
  if (gatewayCode === "precondition_required") return "unread";
  if (gatewayCode === "not_found" || (code === "forbidden" && problem.field === "route")) return "unrouted";
  if (code === "approval_pending") return "pending";
  if (code === "approval_denied" || (code === "forbidden" && problem.field === "policy")) return "denied";
  if (code && INVALID_COMMANDS.includes(code)) return "refused";

  // Behind a guard, `not_found` comes from the handler.
  const isFromService = !gatewayCode && (!code || code === "not_found");
  const isWrite = !isGateway || headers.has("Ringfence-Operation");
  return isFromService && isWrite && REFUSING_STATUSES.includes(status) ? "refused" : "other";
}
