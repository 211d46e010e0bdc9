import { hasCode, isError, messageOf, OutcomeUnknown } from "../common/errors.js";
import { sleep } from "../common/time.js";
import type { Lease } from "../lease.js";
import { hasFreezeBetween } from "../transport/freeze.js";
import { evidenceOf, flagUnsent, problemOf, withAdvice } from "./evidence.js";
import { noteWrite } from "./invocation.js";
import { type Fetch, isWrite, keyOf, labelOf, type Prepared, READS } from "./prepare.js";
import type { WritePositions } from "./reads.js";

const CONNECT_ERRORS = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** A renewal that is already in progress can bring another outdated grant. */
const MAX_RENEWALS = 3;
export const MAX_GRANT_PAUSE_MS = 10_000;
/** A gateway can stream gigabytes, which must not pile up in memory. */
const MAX_AWAITED_BYTES = 1 << 20;

/** The settings of one `guardFetch` or `gatewayFetch`. */
export interface Adapter {
  isGateway: boolean;
  fetch: Fetch;
  name?: string;
  lease?: Lease;
  /** Without it, a step requests no approval. */
  approvalWaitMs?: number;
  /** Adds the current grant or the credential, and sends the request. */
  send(request: Prepared): Promise<Response>;
}

/** A write of a run-once function that had no effect. */
export interface Rejection {
  request: Prepared;
  response: Response;
  /** Whether the guard has stored the failure of another request under the function's key. */
  isKeySpent: boolean;
  /** Whether the write lacks an approval. */
  isHeld: boolean;
}

/**
 * Sends a request, and adds it to `rejections` if it is one. Throws `OutcomeUnknown` if a write gets no response.
 * It is resent only if a guard has rejected it for lack of a direct read that `reads` has, or of a newer grant of `lease`.
 */
export async function send(
  fetch: Fetch,
  request: Prepared,
  rejections?: Rejection[],
  reads?: WritePositions,
  lease?: Lease,
): Promise<Response> {
  const { url, init } = request;
  init.signal?.throwIfAborted();
  if (READS.includes(init.method)) return fetch(url, init);

  const retract = isWrite(url, init) ? noteWrite() : undefined;
  try {
    let response = await fetch(url, init);
    const renewals = { left: MAX_RENEWALS };
    const hasNewGrant = async () =>
      lease && renewals.left > 0 && renewGrant(request, response, lease, renewals);
    while ((response.status === 503 && (await hasNewGrant())) || (await reads?.receive(request, response))) {
      await response.arrayBuffer();
      response = await fetch(url, init);
    }
    if (reads?.advice) response = await withAdvice(response, reads.advice);
    const evidence = retract && (await evidenceOf(response));
    if (evidence === "rejected" || (evidence === "spent" && rejections)) {
      retract!();
      const isHeld = response.status === 409 && (await problemOf(response)).error === "approval_required";
      rejections?.push({ request, response: response.clone(), isKeySpent: evidence === "spent", isHeld });
    }
    return response;
  } catch (cause) {
    const error = outcomeUnknown(request, cause);

    // A caller's own function or dispatcher may have retried, and then reports only its last failure.
    const isSingleSend = fetch === globalThis.fetch && !init.dispatcher;
    throw isSingleSend && isError(cause) && hasCode(cause.cause, ...CONNECT_ERRORS)
      ? flagUnsent(error)
      : error;
  }
}

/**
 * Waits for the body of a write's success, and throws `OutcomeUnknown` if it is cut off. A caller that failed to read it
 * would retry, and by then the write's key would be gone.
 */
export async function withBody(request: Prepared, response: Response): Promise<Response> {
  const { ok, headers } = response;
  const isRecorded = headers.has("Ringfence-Outcome") || headers.has("Ringfence-Operation");
  // An event stream can wait for its caller.
  if (!ok || !isRecorded || headers.get("Content-Type")?.includes("text/event-stream")) return response;

  const reader = (response.clone().body as ReadableStream<Uint8Array> | null)?.getReader();
  try {
    for (let bytes = 0; reader && bytes < MAX_AWAITED_BYTES;) {
      const { done, value } = await reader.read();
      if (done) return response;
      bytes += value.length;
    }
  } catch (cause) {
    throw outcomeUnknown(request, cause);
  }
  // This settles only once the caller's branch of the body has ended too.
  reader?.cancel().catch(() => {});
  return response;
}

function outcomeUnknown(request: Prepared, cause: unknown): OutcomeUnknown {
  const key = keyOf(request);
  // The message of `fetch` itself is only "fetch failed".
  const reasons = isError(cause) && cause.cause ? [cause, cause.cause] : [cause];
  const what = `${labelOf(request)} (${reasons.map(messageOf).join(": ")})`;
  const advice = key ? "retry with the same Idempotency-Key" : "check the upstream before you retry";
  return new OutcomeUnknown(`the outcome of ${what} is unknown; ${advice}`, { key, cause });
}

/**
 * Returns whether a guard has asked for a newer grant, as after a change of policy, a failover or a freeze, and the request
 * now has one. With a long TTL, the lease's next renewal can be minutes away.
 */
async function renewGrant(
  { init }: Prepared,
  response: Response,
  lease: Lease,
  renewals: { left: number },
): Promise<boolean> {
  const { error, field, retry_after_ms } = (await problemOf(response).catch(() => undefined)) ?? {};
  if (error !== "busy" || field !== "grant") return false;
  let rejected = init.headers.get("Ringfence-Grant");

  // After a restart of its database, a guard also rejects every grant that is issued before this time has passed.
  const waitMs = retry_after_ms ?? 0;
  if (waitMs <= MAX_GRANT_PAUSE_MS) renewals.left--;
  if (waitMs > 0) {
    const signal = AbortSignal.any([lease.signal, ...(init.signal ? [init.signal] : [])]);
    await sleep(Math.min(waitMs, MAX_GRANT_PAUSE_MS), signal).catch(() => {});
    if (signal.aborted || lease.reason) return false;
    rejected = lease.grant;
  }

  const grant = await lease.renewGrant(rejected, init.signal);
  if (!grant) return false;

  // Each new freeze outdates the grant again, which does not show that renewals are of no use.
  if (hasFreezeBetween(init.headers.get("Ringfence-Grant"), grant)) renewals.left = MAX_RENEWALS;
  init.headers.set("Ringfence-Grant", grant);
  return true;
}
