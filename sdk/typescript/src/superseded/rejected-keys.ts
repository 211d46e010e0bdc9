import { problemOf } from "../request/evidence.js";
import type { Run } from "../run.js";
import { stepKey } from "./counted-keys.js";

/**
 * Sends a job's write to a gateway, where a rejected write keeps its key.
 *
 * If the key belongs to such a write, this one is resent under a successor key that every worker derives alike.
 */
export async function replaceRejected(
  run: Run,
  job: string,
  headers: Headers,
  send: () => Promise<Response>,
): Promise<Response> {
  for (;;) {
    const response = await send();
    if (response.headers.get("Ringfence-Error") !== "fingerprint_conflict") return response;
    const { operation, state } = await problemOf(response);
    if (!operation || (state !== "queued" && state !== "canceled")) return response;
    // Otherwise a later worker could still execute the rejected write.
    await run.cancelOperation(operation);
    headers.set("Idempotency-Key", stepKey(job, `after ${operation}`));
  }
}
