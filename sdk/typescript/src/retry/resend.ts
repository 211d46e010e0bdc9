/** Resends a write of `retryOnConflict` under its key, until a response shows whether it has taken effect. */
import { OutcomeUnknown } from "../common/errors.js";
import { sleep } from "../common/time.js";
import { isKeyOpen } from "../keys/usage.js";
import type { Lease } from "../lease.js";
import { evidenceOfError, markRejected, problemOf } from "../request/evidence.js";
import { keyOf, labelOf, type Prepared } from "../request/prepare.js";
import { LOST_STATUSES } from "../request/send.js";

const MAX_RESENDS = 8;
const MIN_RESEND_PAUSE_MS = 100;
const MAX_PAUSE_MS = 1000;
/** A guard or a gateway has looked up the key before it responds with one of these. */
const AFTER_KEY_ERRORS = ["approval_required", "approval_pending", "outcome_unknown", "stale_version"];

/** Waits with full jitter, and throws `LeaseLost` as soon as the lease is lost. */
export async function backOff(
  lease: Lease,
  failures: number,
  minMs = 0,
  signal?: AbortSignal,
): Promise<void> {
  const ms = Math.max(minMs, Math.random() * Math.min(MAX_PAUSE_MS, 10 * 2 ** failures));
  await sleep(ms, signal ? AbortSignal.any([lease.signal, signal]) : lease.signal).catch(() => {});
  lease.checkHeld();
}

/** Sets `request.hasLostCopy` after a lost response. Throws `OutcomeUnknown` if no resend shows the outcome. */
export async function sendUntilKnown(
  lease: Lease,
  request: Prepared,
  send: () => Promise<Response>,
): Promise<Response> {
  const [key, { signal }] = [keyOf(request), request.init];
  let cause: unknown;

  for (let resends = 0; ; resends++) {
    try {
      const response = await send();
      const verdict = await verdictOf(response, request.hasLostCopy === true);
      if (verdict === "known") return response;
      response.body?.cancel().catch(() => {});
      cause = new Error(`the last response had the status ${response.status}`);
      if (verdict === "unknown") break;
    } catch (error) {
      const hasNotLeft = evidenceOfError(error) === "rejected" && !request.hasLostCopy;
      if (!(error instanceof OutcomeUnknown) || hasNotLeft) throw error;
      cause = error.cause;
    }

    request.hasLostCopy = true;
    if (resends === MAX_RESENDS || key === undefined) break;
    await backOff(lease, resends + 1, MIN_RESEND_PAUSE_MS, signal);
    if (signal?.aborted) break;
  }

  const advice = key ? "retry with the same Idempotency-Key" : "check the upstream before you retry";
  throw new OutcomeUnknown(`the outcome of ${labelOf(request)} is unknown; ${advice}`, { key, cause });
}

/** `unknown` means a response that shows nothing about an earlier copy, and that a resend would only repeat. */
async function verdictOf(response: Response, hasLostCopy: boolean): Promise<"known" | "resend" | "unknown"> {
  const { ok, status, headers } = response;
  const isRecorded = headers.has("Ringfence-Outcome") || headers.has("Ringfence-Operation");
  // A route without a guard would execute a resend, and a read at a gateway can be a stream.
  if (ok && !isRecorded) return "known";
  if (await isTruncated(response)) return "resend";

  const { error } = await problemOf(response);
  if (error === "operation_in_progress") return "resend";
  // A gateway passes on a guard's `busy` for a copy that it has resent itself.
  if (error === "busy" && headers.get("Ringfence-State") === "unknown") return "resend";
  if (!error && !isRecorded && LOST_STATUSES.includes(status)) return "resend";
  if (error === "busy" && !hasLostCopy && !isRecorded) markRejected(response);
  if (!hasLostCopy || isRecorded || AFTER_KEY_ERRORS.includes(error ?? "")) return "known";

  if (status === 503 || status === 429 || error === "busy") return "resend";
  return (await isKeyOpen(response, true)) ? "unknown" : "known";
}

async function isTruncated(response: Response): Promise<boolean> {
  try {
    await response.clone().arrayBuffer();
    return false;
  } catch {
    return true;
  }
}
