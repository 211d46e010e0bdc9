import { setTimeout as sleep } from "node:timers/promises";

/**
 * A TTL or timeout whose end a test waits for. Requests must beat it until then, also on an overloaded machine. Run
 * such tests concurrently, so that their waits overlap.
 */
export const SHORT_MS = 12_000;

/** Polls until `check` returns a truthy value without throwing, and returns that value. */
export async function until(what, check, timeoutMs = 60_000) {
  const deadline = performance.now() + timeoutMs;
  let cause;
  while (performance.now() < deadline) {
    try {
      const value = await check();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    await sleep(40);
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}
