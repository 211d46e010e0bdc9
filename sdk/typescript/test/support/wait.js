import { setTimeout as sleep } from "node:timers/promises";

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
