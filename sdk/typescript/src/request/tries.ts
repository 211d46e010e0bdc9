/** The function of `retryOnConflict` that is running, as the calls that it must not make see it. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Lease } from "../lease.js";

export interface RunningTry {
  readonly lease: Lease;
  /** A callback can outlive the function that scheduled it. */
  readonly hasEnded: boolean;
  refusal(message: string): Error;
}

export const tries = new AsyncLocalStorage<RunningTry>();

/** Throws inside such a function, which would repeat `what` after a conflict. */
export function refuseInTry(what: string): void {
  const current = tries.getStore();
  if (current && !current.hasEnded)
    throw current.refusal(
      `the function of \`retryOnConflict\` can run several times, so it cannot contain ${what}; move that outside it`,
    );
}

/** Throws inside such a function of this run, whose reads would not count for the write. */
export function refuseOtherWrite(run: object | undefined): void {
  const current = tries.getStore();
  if (current && !current.hasEnded && current.lease.run === run)
    throw current.refusal(
      "a write inside `retryOnConflict` was not sent, because another try would repeat it; send it with the `fetch` " +
        "that the function is given, or pass that to `guardFetch` or `gatewayFetch` in place of the lease",
    );
}
