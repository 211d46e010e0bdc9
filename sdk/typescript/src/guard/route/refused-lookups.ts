/**
 * Lookups of the writes that `unguarded` refuses. Without a response, a job that has lost the 403 could never learn
 * that its write had no effect.
 *
 * The response is that of any other lookup, because a newer replica may already guard the route. That replica's
 * record is then found, and it rejects a send of the write that arrives after the lookup.
 */
import { debugGuard } from "../common/diagnostics.js";
import type { Lookups } from "./lookup.js";
import type { UndeclaredRoutes } from "./undeclared.js";

const byApplication = new WeakMap<object, RefusedLookups>();

/** The guards of one application. */
export class RefusedLookups {
  readonly #guards = new Map<Lookups, UndeclaredRoutes>();

  static of(app: object): RefusedLookups {
    if (!byApplication.has(app)) byApplication.set(app, new RefusedLookups());
    return byApplication.get(app)!;
  }

  add({ lookups, undeclared }: { lookups: Lookups; undeclared: UndeclaredRoutes }): void {
    this.#guards.set(lookups, undeclared);
  }

  /** Returns the lookups of the guard that has either refused or recorded every agent's write with this method and URL. */
  find(method: string, url: string): Lookups | undefined {
    const [guard, other] = this.#guards;
    if (!guard?.[1].needsGuard({ method, url, headers: {} })) return undefined;
    if (!other) return guard[0];

    debugGuard(
      "no lookups on undeclared routes, because any of several guards may get one in the next release",
    );
    return undefined;
  }
}
