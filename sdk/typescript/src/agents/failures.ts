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
  kind: "refused" | "denied" | "pending" | "stale" | "other";
  status?: number;
  /** Digests of the resource and the target of the write. */
  subjects: string[];
}

export function isFinal({ kind }: Failure): boolean {
  return kind === "refused" || kind === "denied";
}

export async function kindOf(response: Response, isGateway: boolean): Promise<Failure["kind"]> {
  const { status, headers } = response;
  const problem = await problemOf(response).catch(() => undefined);
  if (!problem) return "other";
  const gatewayCode = headers.get("Ringfence-Error");
  const code = gatewayCode ?? (problem.category && problem.resolver && problem.error);

  if (status === 412 || code === "stale_version" || (status === 428 && headers.has("Ringfence-Resource")))
    return "stale";
  if (code === "approval_pending") return "pending";
  if (code === "approval_denied" || (code === "forbidden" && problem.field === "policy")) return "denied";
  if (code && INVALID_COMMANDS.includes(code)) return "refused";

  // Behind a guard, `not_found` comes from the handler. From the gateway, it means that a route is missing.
  const isFromService = !gatewayCode && (!code || code === "not_found");
  const isWrite = !isGateway || headers.has("Ringfence-Operation");
  return isFromService && isWrite && REFUSING_STATUSES.includes(status) ? "refused" : "other";
}
