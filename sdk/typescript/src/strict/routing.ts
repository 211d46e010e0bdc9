/** Sends each lookup to the database of its write, and knows when it cannot show that it has. */
import { isDeepStrictEqual } from "node:util";
import { Unavailable, warnOnce } from "../errors.js";
import type { TakenLease } from "../lease/lease.js";
import { debugJob } from "../log.js";
import type { Fetch } from "../request/prepare.js";
import { now } from "../time.js";
import type { HistoryEntry } from "../types.js";
import { type Access, lookUp, type LookupResult } from "./lookup.js";
import { digested, GUARD, type Part, type Route, routeOf, storedParts, withheldParts } from "./route.js";

const MAX_KEYS = 50;
const MAX_COMPARISONS = 1000;
const COMPARISON_LIFETIME_MS = 60_000;
/** Each replica of a service has its own ID. In this order, two routes meet even if replicas take turns. */
const TURNS = [0, 1, 1, 1, 0, 0, 1, 0] as const;
const CREDENTIAL_HEADER = /^(?!\?).*(auth|cookie|key|secret|session|token)/;
/** Stands for the parts that a write's own `fetch` or dispatcher may add unseen. */
const HIDDEN: Part = ["(fetch)", "00000000"];

interface Comparison {
  isSameDatabase: boolean;
  /** A guard that the first of the two routes has reached. */
  guard?: string;
}

const comparisons = new Map<string, { result: Comparison; accesses: Access[]; expiresAt: number }>();

/** The credentials of this attempt's writes are kept only here, in memory. */
export class Routing {
  readonly #sentByKey = new Map<string, Access>();
  readonly #latestByOrigin = new Map<string, Access>();

  constructor(
    private readonly lease: TakenLease,
    private readonly storesRoutes: boolean,
    private readonly fetch: Fetch = globalThis.fetch,
  ) {}

  noteWrite(key: string, access: Access): void {
    this.#sentByKey.set(key, access);
  }

  /** Returns the route to record for a write. */
  async routeOf(target: string, access: Access): Promise<Route | undefined> {
    this.#latestByOrigin.set(originOf(target), access);
    const isHidden = access.dispatcher || (access.fetch !== this.fetch && access.fetch !== globalThis.fetch);
    if (!this.storesRoutes || (access.parts.length === 0 && !isHidden)) return undefined;

    const route = routeOf(this.lease.job, access.parts);
    if (isHidden) route.withheld.push(HIDDEN);
    if (route.withheld.length === 0) return route;

    const { isSameDatabase, guard } = await this.#compareOnce(target, [access, this.#storedAccess(route)]);
    if (isSameDatabase) return storedParts(route).length > 0 ? { ...route, withheld: [] } : undefined;
    // This still identifies the database after a credential has been replaced.
    if (guard) route.withheld.push(digested(this.lease.job, [GUARD, guard]));
    return route;
  }

  async #compareOnce(target: string, accesses: [Access, Access]): Promise<Comparison> {
    const key = JSON.stringify([originOf(target), target.replace(/[^/]*\d[^/]*/g, "*"), accesses[0].parts]);
    const cached = comparisons.get(key);
    if (
      cached &&
      now() < cached.expiresAt &&
      cached.accesses.every((each, at) => isSame(each, accesses[at]!))
    )
      return cached.result;

    try {
      const result = await this.#compare(target, accesses, { retryForMs: 0 });
      if (comparisons.size >= MAX_COMPARISONS) comparisons.clear();
      comparisons.set(key, { result, accesses, expiresAt: now() + COMPARISON_LIFETIME_MS });
      return result;
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      debugJob(this.lease, "the routes to %s cannot be compared now", target);
      return { isSameDatabase: false };
    }
  }

  async #compare(
    target: string,
    accesses: [Access, Access],
    retries: { retryForMs?: number } = {},
  ): Promise<Comparison> {
    const guards: [string[], string[]] = [[], []];
    for (const turn of TURNS) {
      const guard = (await lookUp(this.lease, target, accesses[turn], { keys: [], ...retries }))?.guard;
      if (!guard) break;
      guards[turn].push(guard);
      if (guards[1 - turn]!.includes(guard)) {
        debugJob(this.lease, "both routes to %s reach one database", target);
        return { isSameDatabase: true, guard };
      }
    }

    debugJob(this.lease, "the routes to %s may reach different databases", target);
    return { isSameDatabase: false, guard: guards[0][0] };
  }

  /** Returns whether a request reaches the database in which the entry's key protects it. */
  async mayResend(entry: HistoryEntry, access: Access, route?: Route): Promise<boolean> {
    const [target, earlier] = [entry.target!, this.#accessOf(entry)];
    if (isDeepStrictEqual(earlier?.parts, access.parts)) return true;
    if (this.storesRoutes ? isSameRoute(entry.route, route) : !this.#sentByKey.has(entry.key)) return true;

    // A guard from before lookups can show nothing, and its service has always been sent such a retry.
    const result = await lookUp(this.lease, target, access, { keys: [entry.key] });
    if (!result || result.records.has(entry.key) || this.#isGuardOf(entry, result)) return true;
    if (!earlier) return false;

    const { isSameDatabase, guard } = await this.#compare(target, [earlier, access]);
    // An older SDK records no route, not even for a service that rejects a lookup without credentials.
    return isSameDatabase || (!guard && earlier.parts.length === 0);
  }

  /** Groups the writes that one lookup can cover. Those with the same guard are in one database. */
  batches(entries: HistoryEntry[]): HistoryEntry[][] {
    const batches: HistoryEntry[][] = [];
    const latest = new Map<string, HistoryEntry[]>();
    for (const entry of entries) {
      const { target, route, key, guard } = entry;
      if (!target || entry.operation || entry.resolution || entry.outcome === "lost") continue;

      const isHidden = route?.withheld?.some(([name]) => name === HIDDEN[0]);
      const group =
        guard ?? JSON.stringify([target, route, isHidden ? key : this.#sentByKey.get(key)?.parts]);
      let batch = latest.get(group);
      if (!batch || batch.length === MAX_KEYS) batches.push((batch = []));
      latest.set(group, batch);
      batch.push(entry);
    }
    return batches;
  }

  /** Returns `undefined` if the service does not answer lookups. Throws `Unavailable` if it is unreachable. */
  async find(batch: HistoryEntry[], responses: boolean): Promise<(LookupResult & Comparison) | undefined> {
    const [last, keys] = [batch.at(-1)!, batch.map(({ key }) => key)];
    const exact = this.#accessOf(last);
    for (const access of this.#candidates(last, exact, responses)) {
      const result = await lookUp(this.lease, last.target!, access, { keys, responses });
      const hasRoute = access === exact || withheldParts(last.route).length === 0;
      if (result) return { ...result, isSameDatabase: hasRoute || this.#isGuardOf(last, result) };
    }

    warnOnce(
      `${originOf(last.target!)} does not answer lookups, so unknown or lost writes cannot be found`,
      "upgrade its guard, or pass `take` a `fetch` that has the service's credentials and trusts its CA",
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
    const lacksAccount = responses && !this.#sentByKey.has(key) && withheldParts(route).length === 0;
    const all = exact && !lacksAccount ? [exact, signed, stored] : [signed, stored];
    return all.filter((access, index) => !all.slice(0, index).some((earlier) => isSame(earlier, access)));
  }

  /** Returns the way in which an entry's write was sent, unless this attempt lacks a withheld value. */
  #accessOf({ key, route, target }: HistoryEntry): Access | undefined {
    const [sent, stored, withheld] = [
      this.#sentByKey.get(key),
      this.#storedAccess(route),
      withheldParts(route),
    ];
    if (sent || withheld.length === 0) return sent ?? stored;

    const latest = this.#latestByOrigin.get(originOf(target!));
    const revealed = latest?.parts.filter((part) => this.#isWithheld(part, withheld)) ?? [];
    return revealed.length === withheld.length
      ? { ...latest!, parts: [...stored.parts, ...revealed] }
      : undefined;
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

function isSameRoute(a: HistoryEntry["route"], b: HistoryEntry["route"]): boolean {
  return [storedParts, withheldParts].every((partsIn) => isDeepStrictEqual(partsIn(a), partsIn(b)));
}

function originOf(target: string): string {
  return new URL(target.slice(target.indexOf(" ") + 1)).origin;
}
