/** What the response of a guard or a gateway shows about the idempotency key of a write. */
import { problemOf } from "../request/evidence.js";

/** The gateway's own errors that a later resend under the same key can clear. */
export const WAITABLE = [
  "approval_pending",
  "approval_required",
  "operation_in_progress",
  "write_set_conflict",
  "no_leader",
  "overloaded",
];
const ENDED = ["key_retired", "answer_too_large", "approval_denied", "approval_expired"];
/** These can be returned before the key is looked up, so they show nothing about an earlier attempt. */
const EARLY_STATUSES = [401, 403, 404, 409, 425, 429];

/** Returns whether the write may have happened or may still happen, so that its retry needs the key. */
export async function isKeyOpen(response: Response, isRetry: boolean): Promise<boolean> {
  const { status, headers } = response;
  const state = headers.get("Ringfence-State");
  if (status < 400) return false;
  const isAboutKey = status === 409 || status === 422;
  const problem = isAboutKey
    ? await problemOf(response)
    : { error: headers.get("Ringfence-Error") ?? undefined };
  if (problem.error === "fingerprint_conflict") return false;
  if (headers.get("Idempotency-Replayed") === "true" || ENDED.includes(problem.error ?? "")) return false;
  if (state === "succeeded" || state === "failed") return false;
  if (state === "unknown") return true;
  if (status >= 500 || status === 408 || problem.error === "outcome_unknown") return true;
  if (problem.error === "operation_in_progress" || WAITABLE.includes(headers.get("Ringfence-Error") ?? ""))
    return true;
  return isRetry && EARLY_STATUSES.includes(status);
}
