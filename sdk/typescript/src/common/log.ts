/** Keeps the SDK's own output from ending the process. */
import { debuglog } from "node:util";

const ignore = () => {};
const debug = debuglog("ringfence");

/** Call this before any output. Without a listener, a failed write to standard error can be an uncaught exception. */
export function tolerateStderrErrors(): void {
  if (!process.stderr.listeners("error").includes(ignore)) process.stderr.on("error", ignore);
}

export function logWarning(message: string): void {
  tolerateStderrErrors();
  console.warn(message);
}

export function logError(error: Error): void {
  tolerateStderrErrors();
  console.error(error);
}

/** Logs a decision, if `NODE_DEBUG` lists `ringfence`. */
export function logDebug(format: string, ...values: unknown[]): void {
  if (!debug.enabled) return;
  tolerateStderrErrors();
  debug(format, ...values);
}

export function debugJob({ job }: { job: string }, format: string, ...values: unknown[]): void {
  logDebug(`job %j: ${format}`, job, ...values);
}
