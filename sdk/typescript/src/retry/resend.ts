/** Resends a write of `retryOnConflict` under its key, until a response shows whether it has taken effect. */
import { OutcomeUnknown } from "../common/errors.js";
import { sleep } from "../common/time.js";
import type { Lease } from "../lease.js";
import { evidenceOfError, noteOnlySend } from "../request/evidence.js";
import { keyOf, labelOf, type Prepared } from "../request/prepare.js";
import { verdictOf } from "../request/verdict.js";

const MAX_RESENDS = 8;
const MIN_RESEND_PAUSE_MS = 100;
/** Shorter pauses let writes starve if dozens of tasks keep writing one row. */
const MAX_PAUSE_MS = 5000;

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

/** Sets `request.hasLostSend` after a lost response. Throws `OutcomeUnknown` if no resend shows the outcome. */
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
      if (!request.hasLostSend) noteOnlySend(response);
      if (!(await needsResend(response, request.hasLostSend === true))) return response;
      response.body?.cancel().catch(() => {});
      cause = new Error(`the last response had the status ${response.status}`);
    } catch (error) {
      const hasNotLeft = evidenceOfError(error) === "rejected" && !request.hasLostSend;
      if (!(error instanceof OutcomeUnknown) || hasNotLeft) throw error;
      cause = error.cause;
    }

    request.hasLostSend = true;
    if (resends === MAX_RESENDS || key === undefined) break;
    await backOff(lease, resends + 1, MIN_RESEND_PAUSE_MS, signal);
    if (signal?.aborted) break;
  }

  const advice = key ? "retry with the same Idempotency-Key" : "check the upstream before you retry";
  throw new OutcomeUnknown(`the outcome of ${labelOf(request)} is unknown; ${advice}`, { key, cause });
}

async function needsResend(response: Response, hasLostSend: boolean): Promise<boolean> {
  const { ok, headers } = response;
  // A route without a guard would execute a resend, and a read at a gateway can be a stream.
  if (ok && !headers.has("Ringfence-Outcome") && !headers.has("Ringfence-Operation")) return false;
  if (await isTruncated(response)) return true;
  return (await verdictOf(response, hasLostSend ? "lost" : "none")).needsResend === true;
}

async function isTruncated(response: Response): Promise<boolean> {
  try {
    await response.clone().arrayBuffer();
    return false;
  } catch {
    return true;
  }
}
