/** Classifies the failure of a write. */
import { problemOf, resourcesToRead } from "../../request/evidence.js";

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
   * After `unread`, the gateway requires a read that the conversation has not made in this job. After `forbidden`, the guard
   * or the gateway has no such route for agents, or will never admit this write of the job. After `rejected`, the
   * service has rejected the write for a cause that may pass, such as an expired credential. After `slot_used`, the call
   * has finished without a write, because another has used its run-once slot.
   */
  kind:
    "refused" | "denied" | "pending" | "stale" | "unread" | "forbidden" | "rejected" | "slot_used" | "other";
  status?: number;
  /** Digests of the resource and the target of the write. */
  subjects: string[];
  /**
   * After the conflict of an approved write, its service's origin and digests of the resources to read. The origin is
   * empty if the route requires a direct read.
   */
  toRead?: string[];
}

export function isFinal({ kind }: Failure): boolean {
  return kind === "refused" || kind === "denied";
}

export function isOutage(status: number): boolean {
  return status === 408 || status === 429 || status >= 499;
}

export function isRejection(status: number): boolean {
  return status >= 400 && !isOutage(status);
}

export async function kindOf(response: Response, isGateway: boolean): Promise<Failure["kind"]> {
  const { status, headers } = response;
  const problem = await problemOf(response).catch(() => undefined);
  if (!problem) return "other";
  const gatewayCode = headers.get("Ringfence-Error");
  const code = gatewayCode ?? (problem.category && problem.resolver && problem.error);

  if (status === 412 || code === "stale_version" || (status === 428 && headers.has("Ringfence-Resource")))
    return "stale";
  if ((await resourcesToRead(response)).length > 0) return "stale";
  if (gatewayCode === "precondition_required") return "unread";
  const isClosed = problem.field === "route" || problem.field === "operation";
  if (gatewayCode === "not_found" || (code === "forbidden" && isClosed)) return "forbidden";
  // The SDK can request an approval only if the guard names the action to approve.
  if (code === "approval_required" && !gatewayCode && !problem.action) return "forbidden";
  if (code && ["action_not_permitted", "approval_mismatch", "out_of_scope"].includes(code))
    return "forbidden";
  if (code === "approval_pending") return "pending";
  if (code === "approval_denied" || (code === "forbidden" && problem.field === "policy")) return "denied";
  if (code && INVALID_COMMANDS.includes(code)) return "refused";

  // Behind a guard, `not_found` comes from the handler.
  const isFromService = !gatewayCode && (!code || code === "not_found");
  const isWrite = !isGateway || headers.has("Ringfence-Operation");
  if (!(isFromService && isWrite && isRejection(status))) return "other";
  return REFUSING_STATUSES.includes(status) ? "refused" : "rejected";
}
