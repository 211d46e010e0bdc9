/** The parts that the waits of leases and jobs share. */
import { RingfenceError, warn } from "../common/errors.js";

const MAX_WAIT_MS = 30 * 86_400_000;
/** The time after a deadline in which the cluster normally reports that the wait has ended. */
export const LATE_MS = 2000;
/** The pause before a request asks again. */
export const RETRY_MS = 250;

/** Returns as much of `waitMs` as the cluster accepts in one request. The caller asks again for the rest. */
export function requestedWaitMs(waitMs: number): number {
  return Math.min(Math.ceil(waitMs), MAX_WAIT_MS);
}

export function isAbandoned(error: unknown): boolean {
  return error instanceof RingfenceError && error.problem?.abandoned === true;
}

export function warnAbandoned(subject: string): void {
  warn(
    `the wait for ${subject} lost its place in the queue, and has queued again at the back`,
    "no poll reached the cluster for about 6 s, as when the process is suspended, its event loop is blocked or the network is down",
  );
}

export function warnMissedTurn(subject: string): void {
  warn(
    `the wait for ${subject} lost its turn, and has queued again at the back`,
    "its lease expired before the first renewal, as when the process is suspended or its event loop is blocked",
  );
}
