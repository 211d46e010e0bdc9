/** Sending a request that may wait in the queue, to a cluster of any release. */
import { Conflict, RingfenceError } from "../common/errors.js";

const MAX_WAIT_MS = 30 * 86_400_000;
/** The longest wait below feature level 16. */
const MAX_OLD_WAIT_MS = 300_000;
/** The time after a deadline in which the cluster normally reports that the wait has ended. */
export const LATE_MS = 2000;
/** The pause before a request asks again. */
export const RETRY_MS = 250;

/** Calls `send` with as much of `waitMs` as the cluster accepts. The caller asks again for the rest. */
export async function ask<T>(send: (waitMs: number) => Promise<T>, waitMs: number): Promise<T> {
  try {
    return await send(Math.min(Math.ceil(waitMs), MAX_WAIT_MS)).catch((error) => {
      if (waitMs > MAX_OLD_WAIT_MS && rejects(error, "invalid_field", "wait_ms"))
        return send(MAX_OLD_WAIT_MS);
      throw error;
    });
  } catch (cause) {
    if (!rejects(cause, "unknown_field", "pool")) throw cause;
    const message = "a pool needs a cluster at feature level 16; upgrade all of its nodes";
    throw new Conflict("invalid_transition", message, { cause });
  }
}

function rejects(error: unknown, code: string, field: string): boolean {
  return error instanceof RingfenceError && error.code === code && error.problem?.field === field;
}
