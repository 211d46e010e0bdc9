/** Signs that a run-once function has had an effect, although a guard has rejected its write. */

const TIMEOUT = /timeout|timedout|AbortError|ECONNRESET|UND_ERR_SOCKET/i;

/** Returns whether a timeout or a broken connection is among the causes of an error. */
export function hasLostResponse(error: unknown): boolean {
  const chain = new Set([error]);
  for (const link of chain) {
    const { name, code, inDoubt, cause } = Object(link) as Record<string, unknown>;
    if (inDoubt === true || TIMEOUT.test([name, code, link?.constructor?.name].join())) return true;
    chain.add(cause);
  }
  return false;
}
