/** A route's use of read positions. */
import type { Report } from "../cluster/background.js";
import { Rejection } from "../common/rejection.js";
import type { Attempt } from "../write/attempt.js";

/** The options of a protected route that concern read positions. */
export interface PositionOptions<Command> {
  /**
   * Checks every resource that the write changes against the caller's read positions. This needs `protected`, and
   * makes the version optional. `"direct"` also requires a direct read of the route's own resource. Default: true
   * on a protected route.
   */
  positions?: boolean | "direct";
  /**
   * Declares that the command neither sets nor depends on the independent columns. A function returns the
   * declaration for one command. This needs `positions`. Default: false.
   */
  disregardsIndependent?: boolean | ((command: Command) => boolean);
}

/** The options of a read that names its resource. */
export interface ReadOptions {
  /**
   * Declares that the route shows all of the resource, which then gets its own read position. Default: true, unless
   * another read of the resource is declared direct.
   */
  direct?: boolean;
}

type Declaration = PositionOptions<never> & { protected?: boolean; deadlineMs?: number };

export function wrongPositions(options: Declaration): string | undefined {
  const { positions, disregardsIndependent } = options;
  if (disregardsIndependent && options.deadlineMs !== undefined)
    return "`disregardsIndependent` is checked after the handler, too late for an external effect; remove it";
  if (!positions) {
    if (!disregardsIndependent) return undefined;
    return "`disregardsIndependent` applies to read positions; use it on a protected route that checks them";
  }
  if (positions !== true && positions !== "direct") return '`positions` must be true, false or "direct"';
  if (!options.protected) return "`positions` checks only protected tables; add `protected: true`";
  return undefined;
}

/** Returns a failure instead of throwing it, because a finished write must still be replayed. */
export async function independenceOf<Command>(
  { resource, disregardsIndependent }: PositionOptions<Command> & { resource: string },
  command: Command,
  report: Report,
): Promise<Pick<Attempt, "disregardsIndependent" | "failure">> {
  if (typeof disregardsIndependent !== "function") return { disregardsIndependent };

  let result: unknown;
  try {
    // JavaScript callers can pass an async function, whose promise must not count as true.
    result = await Promise.resolve(disregardsIndependent(command));
  } catch (error) {
    if (error instanceof Rejection) return { failure: error };
    report(`\`disregardsIndependent\` of a write to ${resource} failed`, error);
    const detail =
      "the route's `disregardsIndependent` failed for this command; correct the command, or ask the service's owner to check the log";
    return { failure: new Rejection("invalid_field", detail) };
  }

  if (typeof result === "boolean") return { disregardsIndependent: result };
  const problem = "did not return a boolean";
  report(`\`disregardsIndependent\` of a write to ${resource} ${problem}`, undefined);
  const detail = `the route's \`disregardsIndependent\` ${problem}; ask the service's owner to correct it`;
  return { failure: new Rejection("forbidden", detail) };
}
