import os from "node:os";
import { setTimeout } from "node:timers/promises";
import { InvalidRequest } from "./errors.js";

const WALL_JUMP_MS = 20;
export const MAX_TIMER_MS = 2 ** 31 - 1;

const uptimeOffset = os.uptime() * 1000 - performance.now();
let wallOffset = Date.now() - performance.now();
let suspendedMs = 0;

/** Returns monotonic milliseconds that include system suspend, which `performance.now` omits on Linux. */
export function now(): number {
  const monotonic = performance.now();
  // On macOS it is `mach_continuous_time`, which counts sleep, whereas uptime has only whole seconds.
  if (process.platform === "darwin") return monotonic;
  const offset = Date.now() - monotonic;
  // Uptime is slow to read, so it only tells a suspend from a clock adjustment.
  if (Math.abs(offset - wallOffset) > WALL_JUMP_MS) {
    wallOffset = offset;
    suspendedMs = Math.max(suspendedMs, os.uptime() * 1000 - performance.now() - uptimeOffset);
  }
  return monotonic + suspendedMs;
}

/** Sleeps, or throws the signal's reason. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await setTimeout(timerMs(ms), undefined, { signal }).catch(() => signal?.throwIfAborted());
}

/** Clamps a delay, because Node fires longer timers immediately. */
export function timerMs(ms: number): number {
  return Math.max(0, Math.min(ms, MAX_TIMER_MS));
}

/** Returns a jittered delay that stays below a waiter's grace period. */
export function backoffMs(failures: number): number {
  return Math.min(10 * 2 ** failures, 250) * (0.5 + Math.random() / 2);
}

export function checkDuration(name: string, ms: number): number {
  if (typeof ms === "number" && ms >= 0) return ms;
  throw new InvalidRequest("invalid_field", `${name} is ${ms}; pass a non-negative number of milliseconds`);
}
