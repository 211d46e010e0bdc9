/** Messages for the service's owner that are not failures, and so do not go to `onError`. */
import { logDebug, logWarning } from "../../common/log.js";

const warnings = new Set<string>();

/** Logs a decision, if `NODE_DEBUG` lists `ringfence`. */
export function debugGuard(format: string, ...values: unknown[]): void {
  logDebug(`guard: ${format}`, ...values);
}

/** Warns once in each process. */
export function warnAboutSetup(message: string): void {
  if (!warnings.has(message)) logWarning(`ringfence: ${message}`);
  warnings.add(message);
}
