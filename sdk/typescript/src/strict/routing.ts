/** Sends each lookup to the database of its write, and knows when it cannot show that it has. */
import { isDeepStrictEqual } from "node:util";
import { warnOnce } from "../errors.js";
import type { TakenLease } from "../lease/lease.js";
import type { Fetch, Prepared } from "../request/prepare.js";
import type { HistoryEntry } from "../types.js";
import { type Access, lookUp, type LookupResult } from "./lookup.js";
import {
  counted,
  type Declared,
  digested,
  identityOf,
  type Part,
  partsOf,
  type Route,
  routeOf,
  storedParts,
} from "./route.js";

const MAX_KEYS = 50;
const CREDENTIAL_HEADER = /^(?!\?).*(auth|cookie|key|secret|session|token)/;
/** Release 0.1.5 recorded the ID of a write's guard among the withheld parts. */
const GUARD = "ringfence-guard";

/** The options of `take` that concern lookups. */
export interface LookupOptions {
  fetch?: Fetch;
  declared: Declared;
}

interface Found extends LookupResult {
  isSameDatabase: boolean;
}

/** The credentials of this attempt's writes are kept only here, in memory. */
export class Routing {
  readonly #sentByKey = new Map<string, Access>();
  readonly #latestByOrigin = new Map<string, Access>();

  constructor(
    private readonly lease: TakenLease,
    private readonly storesRoutes: boolean,
    readonly declared: Declared,
    private readonly fetch: Fetch = globalThis.fetch,
  ) {}

  accessOfWrite(fetch: Fetch, { url, init }: Prepared): Access {
    return { fetch, dispatcher: init.dispatcher, parts: partsOf(url, init.headers, this.declared) };
  }

  noteWrite(key: string, access: Access): void {
    this.#sentByKey.set(key, access);
  }

  /** Returns the route to record for a write. */
  routeOf(target: string, access: Access): Route | undefined {
    this.#latestByOrigin.set(originOf(target), access);
    const hasRoute = this.storesRoutes && counted(access.parts, this.declared).length > 0;
    return hasRoute ? routeOf(this.lease.job, access.parts, this.declared) : undefined;
  }

  /** Returns whether a request reaches the database in which the entry's key protects it. */
  async mayResend(entry: HistoryEntry, access: Access): Promise<boolean> {
    if (this.#hasRouteOf(entry, access) || !(this.storesRoutes || this.#sentByKey.has(entry.key)))
      return true;

    // A guard from before lookups can show nothing, and its service has always been sent such a retry.
    const result = await lookUp(this.lease, entry.target!, access, { keys: [entry.key] });
    if (!result || result.records.has(entry.key) || this.#isGuardOf(entry, result)) return true;

    // Release 0.1.4 recorded no route, not even for a service that rejects a request without one.
    return this.#recordedIdentity(entry).size === 0 && !(await this.find([entry], false));
  }

  /** Groups the writes that one lookup can cover. Those with the same guard are in one database. */
  batches(entries: HistoryEntry[]): HistoryEntry[][] {
    const batches: HistoryEntry[][] = [];
    const latest = new Map<string, HistoryEntry[]>();
    for (const entry of entries) {
      const { target, route, key, guard } = entry;
      if (!target || entry.operation || entry.resolution || entry.outcome === "lost") continue;

      const group = guard ?? JSON.stringify([target, route, this.#sentByKey.get(key)?.parts]);
      let batch = latest.get(group);
      if (!batch || batch.length === MAX_KEYS) batches.push((batch = []));
      latest.set(group, batch);
      batch.push(entry);
    }
    return batches;
  }

  /** Returns `undefined` if the service does not answer lookups. Throws `Unavailable` if it is unreachable. */
  async find(batch: HistoryEntry[], responses: boolean): Promise<Found | undefined> {
    const [last, keys] = [batch.at(-1)!, batch.map(({ key }) => key)];
    const exact = this.#accessOf(last);
    for (const access of this.#candidates(last, exact, responses)) {
      const result = await lookUp(this.lease, last.target!, access, { keys, responses });
      if (result)
        return { ...result, isSameDatabase: this.#hasRouteOf(last, access) || this.#isGuardOf(last, result) };
    }

    warnOnce(
      `${originOf(last.target!)} does not answer lookups, so unknown or lost writes cannot be found`,
      "pass `take` a `fetch` that has the service's credentials and trusts its CA, or upgrade its guard",
    );
    return undefined;
  }

  /** Returns the ways to try a lookup. The write's own credential may have expired. */
  #candidates({ key, route, target }: HistoryEntry, exact: Access | undefined, responses: boolean): Access[] {
    const stored = this.#storedAccess(route);
    const latest = this.fetch === globalThis.fetch ? this.#latestByOrigin.get(originOf(target!)) : undefined;
    const credentials = latest?.parts.filter(([name]) => CREDENTIAL_HEADER.test(name)) ?? [];
    const signed = { ...(latest ?? stored), parts: [...credentials, ...stored.parts] };

    // A guard shows a response only to the account that made the write.
    const lacksAccount = responses && !this.#sentByKey.has(key) && this.#withheldParts(route).length === 0;
    const all = exact && !lacksAccount ? [exact, signed, stored] : [signed, stored];
    return all.filter((access, index) => !all.slice(0, index).some((earlier) => isSame(earlier, access)));
  }

  /** Returns the way in which an entry's write was sent, unless this attempt lacks a withheld value. */
  #accessOf({ key, route, target }: HistoryEntry): Access | undefined {
    const [sent, stored, withheld] = [
      this.#sentByKey.get(key),
      this.#storedAccess(route),
      this.#withheldParts(route),
    ];
    if (sent || withheld.length === 0) return sent ?? stored;

    const latest = this.#latestByOrigin.get(originOf(target!));
    const revealed = latest?.parts.filter((part) => this.#isWithheld(part, withheld)) ?? [];
    return revealed.length === withheld.length
      ? { ...latest!, parts: [...stored.parts, ...revealed] }
      : undefined;
  }

  #withheldParts(route: HistoryEntry["route"]): Part[] {
    return counted(route?.withheld ?? [], this.declared);
  }

  #hasRouteOf(entry: HistoryEntry, access: Access): boolean {
    return isDeepStrictEqual(this.#recordedIdentity(entry), this.#identity(access));
  }

  #recordedIdentity({ key, route }: HistoryEntry): Set<string> {
    const sent = this.#sentByKey.get(key);
    return sent ? this.#identity(sent) : identityOf(this.lease.job, route, this.declared);
  }

  #identity({ parts }: Access): Set<string> {
    return identityOf(this.lease.job, routeOf(this.lease.job, parts, this.declared), this.declared);
  }

  #storedAccess(route: HistoryEntry["route"]): Access {
    return { fetch: this.fetch, parts: storedParts(route) };
  }

  #isGuardOf(entry: HistoryEntry, { guard }: LookupResult): boolean {
    return !!guard && (guard === entry.guard || this.#isWithheld([GUARD, guard], entry.route?.withheld));
  }

  #isWithheld(part: Part, withheld: Part[] = []): boolean {
    return withheld.some((each) => isDeepStrictEqual(each, digested(this.lease.job, part)));
  }
}

function isSame(a: Access, b: Access): boolean {
  return a.fetch === b.fetch && a.dispatcher === b.dispatcher && isDeepStrictEqual(a.parts, b.parts);
}

function originOf(target: string): string {
  return new URL(target.slice(target.indexOf(" ") + 1)).origin;
}
