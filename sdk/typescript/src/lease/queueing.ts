/** The timing of a request that may wait in the queue. */

const MAX_WAIT_MS = 30 * 86_400_000;
/** The time after a deadline in which the cluster normally reports that the wait has ended. */
export const LATE_MS = 2000;
/** The pause before a request asks again. */
export const RETRY_MS = 250;

/** Returns as much of `waitMs` as the cluster accepts in one request. The caller asks again for the rest. */
export function requestedWaitMs(waitMs: number): number {
  return Math.min(Math.ceil(waitMs), MAX_WAIT_MS);
}
