/** Sends each lookup to the database of its write, and knows when it cannot show that it has. */
import { isDeepStrictEqual } from "node:util";
import { Unavailable, warnOnce } from "../common/errors.js";
import type { HistoryEntry } from "../common/types.js";
import type { TakenLease } from "../lease.js";
import type { Fetch, Prepared } from "../request/prepare.js";
import {
  counted,
  DATABASE,
  type Declared,
  digested,
  digestsOf,
  GUARD,
  hasFlag,
  identityOf,
  type Part,
  partsOf,
  type Route,
  routeOf,
  SELECTS,
  storedParts,
} from "../request/route.js";
import { resolveCommand } from "./advice.js";
import { type Access, lookUp, type LookupResult, originOf } from "./lookup.js";
import { mayBeWritten, type Moves } from "./moves.js";
import { databaseOf, ignoreOutage, Probes } from "./probes.js";

const MAX_KEYS = 50;
const CREDENTIAL_HEADER = /^(?!\?).*(auth|cookie|key|secret|session|token)/;

/** The options of `take` that concern lookups. */
export interface LookupOptions {
  fetch?: Fetch;
  /** Missing unless the worker has declared the names, so that no probe looks for others. */
  declared?: Declared;
  moves: Moves;
}

type Recorded = HistoryEntry["route"];

interface ResendCheck {
  isAllowed: boolean;
  /** The route to record if it is allowed. */
  route: Route | undefined;
}

interface Found extends LookupResult {
  isSameDatabase: boolean;
}

/** The credentials of this attempt's writes are kept only here, in memory. */
export class Routing {
  readonly #sentByKey = new Map<string, Access>();
  readonly #latestByOrigin = new Map<string, Access>();
  readonly #probes: Probes;
  readonly declared: Declared;
  readonly hasProbes: boolean;

  constructor(
    private readonly lease: TakenLease,
    declared: Declared | undefined,
    private readonly fetch: Fetch = globalThis.fetch,
  ) {
    this.declared = declared ?? [];
    this.hasProbes = !declared;
    this.#probes = new Probes(lease, fetch);
  }

  accessOfWrite(fetch: Fetch, { url, init }: Prepared): Access {
    return { fetch, dispatcher: init.dispatcher, parts: partsOf(url, init.headers, this.declared) };
  }

  noteWrite(key: string, access: Access): void {
    this.#sentByKey.set(key, access);
  }

  /** Returns the route to record for a write. */
  async routeOf(target: string, access: Access): Promise<Route | undefined> {
    this.#latestByOrigin.set(originOf(target), access);
    const probed = this.hasProbes && (await this.#probes.beforeWrite(target, access));
    if (probed) return probed;
    const hasRoute = counted(access.parts, this.declared).length > 0;
    return hasRoute ? routeOf(this.lease.job, access.parts, this.declared) : undefined;
  }

  /** Returns a better route for a write that has been sent. `guard` is from its successful response. */
  async correctedRoute(entry: HistoryEntry, guard?: string): Promise<Route | undefined> {
    const [{ target, outcome }, access] = [entry, this.#sentByKey.get(entry.key)];
    if (!this.hasProbes || !access || !target || outcome !== "unknown") return undefined;
    const route = await (guard
      ? this.#probes.afterSuccess(target, access, guard)
      : this.#probes.afterFailure(target, access));
    return isDeepStrictEqual(route, entry.route) ? undefined : route;
  }

  /** Checks that a request reaches the database in which the entry's key protects it. */
  async checkResend(entry: HistoryEntry, access: Access, route: Route | undefined): Promise<ResendCheck> {
    const sent = this.#sentByKey.get(entry.key);
    let isAllowed = sent !== undefined && isSame(sent, access);
    if (!isAllowed) {
      entry = { ...entry, route: (await this.correctedRoute(entry)) ?? entry.route };
      isAllowed = await this.#mayResend(entry, access, route);
    }

    // The worker may stop before it can probe for this request, so it keeps what is known of the database.
    const wasProbed = [SELECTS, DATABASE].some((flag) => this.#probed(entry.route, flag).length > 0);
    const earlier = { headers: [], query: [], withheld: [], ...entry.route };
    return { isAllowed, route: wasProbed && !hasFlag(route, SELECTS) ? earlier : route };
  }

  async #mayResend(entry: HistoryEntry, access: Access, route: Route | undefined): Promise<boolean> {
    const [parts, selectors] = [this.#probes.allParts(access), this.#probed(entry.route, SELECTS)];
    const hasRoute =
      this.#hasIdentityOf(entry, access) &&
      this.#hasProbed(entry, SELECTS, parts) &&
      this.#probed(route, SELECTS).every((digest) => selectors.includes(digest));
    // Two functions look alike, whichever credentials they add.
    if (hasRoute && this.#hasProbed(entry, DATABASE, access.parts)) return true;

    // A service that answers no lookups can show nothing, so it gets the retry.
    const result = await lookUp(this.lease, entry.target!, access, { keys: [entry.key] });
    if (!result || result.records.has(entry.key) || this.#isGuardOf(entry, result)) return true;
    // Only the credential is new, which is usual unless it has led to another database.
    if (hasRoute) return !this.#isOtherDatabase(entry, result);

    const earlier = this.#accessOf(entry);
    const compared =
      earlier && (await this.#probes.compare(entry.target!, [earlier, access], true).catch(ignoreOutage));
    if (compared?.verdict === "same") return true;

    // A stored history can lack the route, even for a service that rejects a request without one.
    const isRecorded = this.#recordedIdentity(entry).size > 0 || selectors.length > 0;
    return !isRecorded && !(await this.find([entry], false));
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
      if (!result) continue;
      const isSameDatabase = this.#hasRouteOf(last, access, result) || this.#isGuardOf(last, result);
      return { ...result, isSameDatabase };
    }

    warnOnce(
      `${originOf(last.target!)} does not answer lookups, so unknown or lost writes cannot be found`,
      "pass `take` a `fetch` that has the service's credentials and trusts its CA",
    );
    return undefined;
  }

  /** Throws unless each service that has moved shows the database that it had at its old address. */
  async checkMoves(history: HistoryEntry[], moves: Moves): Promise<void> {
    for (const old of moves.origins.keys()) {
      const entries = history.filter((each) => {
        const target = moves.oldTargetOf(each);
        return target && originOf(target) === old;
      });
      const results = new Map<HistoryEntry, LookupResult | undefined>();
      for (const batch of this.batches(entries)) {
        const result = await this.find(batch, false);
        for (const entry of batch) results.set(entry, result);
      }

      for (const entry of results.keys()) {
        const problem = this.#doubtAbout(entry, results);
        if (!problem) continue;
        const command = resolveCommand(this.lease.job, entry, "--done|--again");
        throw new Unavailable(
          "unavailable",
          `job "${this.lease.job}" has written nothing more: ${originOf(entry.target!)} ${problem}, and the write ` +
            `"${entry.name ?? entry.number}" went to ${old}; correct \`moved\`, or check the data and run ${command}`,
        );
      }
    }
  }

  /** Returns why the lookups may not have reached the database of a write. */
  #doubtAbout(entry: HistoryEntry, results: Map<HistoryEntry, LookupResult | undefined>): string | undefined {
    const result = results.get(entry);
    const isSame = result && this.#shows(entry, result);
    if (isSame === false) return "has another database";
    // A write without an effect cannot be repeated.
    if (isSame || !mayBeWritten(entry)) return undefined;
    if (!result) return "does not answer lookups (pass a `fetch` that has its credentials and trusts its CA)";

    // A write without a response names no database, but another on its route can.
    const idOf = ({ guard }: LookupResult) => databaseOf(guard) ?? guard;
    const isShown = [...results].some(
      ([other, found]) =>
        found?.guard &&
        idOf(found) === idOf(result) &&
        isDeepStrictEqual(other.route, entry.route) &&
        this.#shows(other, found),
    );
    return isShown ? undefined : "cannot be shown to have the same database";
  }

  /** Returns whether a lookup has reached the database of a write, or `undefined` if nothing shows that. */
  #shows(entry: HistoryEntry, result: LookupResult): boolean | undefined {
    // A copy has the records too, so the IDs come first.
    const [recorded, reached] = [databaseOf(entry.guard ?? undefined), databaseOf(result.guard)];
    if (recorded && reached) return recorded === reached;
    if (reached && hasFlag(entry.route, DATABASE)) return !this.#isOtherDatabase(entry, result);
    return result.records.has(entry.key) || this.#isGuardOf(entry, result) || undefined;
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

  #withheldParts(route: Recorded): Part[] {
    const [withheld, selectors] = [route?.withheld ?? [], this.#probed(route, SELECTS)];
    const named = counted(withheld, this.declared);
    return withheld.filter((part) => named.includes(part) || selectors.includes(String(part)));
  }

  #hasRouteOf(entry: HistoryEntry, access: Access, result: LookupResult): boolean {
    if (access === this.#sentByKey.get(entry.key)) return true;
    const hasCredential = this.#hasProbed(entry, DATABASE, access.parts);
    if (entry.outcome === "unknown" && !hasCredential && this.#isOtherDatabase(entry, result)) return false;
    return this.#hasIdentityOf(entry, access) && this.#hasProbed(entry, SELECTS, access.parts);
  }

  /** Returns whether a lookup has reached a database that a restart or a failover cannot explain. */
  #isOtherDatabase({ route }: HistoryEntry, { guard }: LookupResult): boolean {
    const database = databaseOf(guard);
    return !!database && !this.#isWithheld([DATABASE, database], route?.withheld);
  }

  /** Returns the digests of a route that has this flag. A worker's declaration overrules any probe. */
  #probed(route: Recorded, flag: string): string[] {
    return this.hasProbes && hasFlag(route, flag) ? digestsOf(this.lease.job, route) : [];
  }

  #hasProbed({ route }: HistoryEntry, flag: string, parts: Part[]): boolean {
    const digests = parts.map((part) => String(digested(this.lease.job, part)));
    return this.#probed(route, flag).every((digest) => digests.includes(digest));
  }

  #hasIdentityOf(entry: HistoryEntry, access: Access): boolean {
    return isDeepStrictEqual(this.#recordedIdentity(entry), this.#identity(access));
  }

  #recordedIdentity({ key, route }: HistoryEntry): Set<string> {
    const sent = this.#sentByKey.get(key);
    return sent ? this.#identity(sent) : identityOf(this.lease.job, route, this.declared);
  }

  #identity({ parts }: Access): Set<string> {
    return identityOf(this.lease.job, routeOf(this.lease.job, parts, this.declared), this.declared);
  }

  #storedAccess(route: Recorded): Access {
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
