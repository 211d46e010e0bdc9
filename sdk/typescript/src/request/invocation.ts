/** The run-once function that is running, as the fetch adapters and nested calls see it. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Attempt } from "../once/attempt.js";

export interface Invocation {
  attempt: Attempt;
  /** The number of its writes through this package that may have taken effect. */
  writes: number;
  /** A callback can outlive the function that scheduled it. */
  isRunning: boolean;
  /** The run-once function that called this one. */
  caller?: Invocation;
}

export const invocations = new AsyncLocalStorage<Invocation>();

/** Counts a write. In a run-once function, returns a function to call if the write certainly had no effect. */
export function noteWrite(): (() => void) | undefined {
  const invocation = invocations.getStore();
  if (!invocation) return undefined;
  invocation.writes++;
  return () => void invocation.writes--;
}

/** Returns the attempts of the run-once functions that the caller is inside, innermost first. */
export function enclosingAttempts(): Attempt[] {
  const attempts = [];
  for (let invocation = invocations.getStore(); invocation?.isRunning; invocation = invocation.caller)
    attempts.push(invocation.attempt);
  return attempts;
}
