/**
 * Finds out which parts of a write select its database, by comparing the IDs that empty lookups return.
 *
 * A probe must not spend a single-use token. Before a write, the worker therefore sends its credential only to a
 * service that has answered without any. Otherwise it probes after the write, which has used the token.
 */
import { Unavailable } from "../common/errors.js";
import { debugJob } from "../common/log.js";
import type { TakenLease } from "../lease.js";
import type { Fetch } from "../request/prepare.js";
import {
  counted,
  DATABASE,
  digested,
  GUARD,
  isShort,
  mayBeStored,
  OWN_FETCH,
  type Part,
  type Route,
  routeOf,
  SELECTS,
} from "../request/route.js";
import { type Access, lookUp, originOf } from "./lookup.js";

/** After this many probes have found nothing at an origin, the IDs in its responses show when to probe again. */
const MAX_IDLE_PROBES = 3;
/**
 * A guard that cannot name its database, such as a hand-written one, has a random ID for each replica. In this order,
 * two routes meet even if replicas take turns.
 */
const TURNS = [0, 1, 1, 1, 0, 0, 1, 0] as const;

/** `refused`: a route is not answered, as for lack of a credential. `unclear`: it leads to replicas whose IDs differ. */
type Verdict = "same" | "apart" | "refused" | "unclear";

interface Comparison {
  verdict: Verdict;
  /** The ID that the second route has returned. */
  guard?: string;
}

/** The probes of one origin, with the same values for the usual routing names. */
interface Service {
  probesLeft: number;
  /** The IDs that writes have reached although no other part selected their database. */
  plainGuards: Set<string>;
}

/** A write, whose `parts` include `OWN_FETCH` if it has a `fetch` or a dispatcher of its own. */
interface Subject {
  target: string;
  access: Access;
  parts: Part[];
  named: Part[];
  service: Service;
  id: string;
}

/** Returns the part of an ID that outlasts a restart or a failover. Physical copies share it. */
export function databaseOf(guard: string | undefined): string | undefined {
  return /^db\.(\w+)\.\w+$/.exec(guard ?? "")?.[1];
}

/** The results of one attempt's probes. An outage is no evidence, so it leaves a route as it is. */
export class Probes {
  readonly #services = new Map<string, Service>();
  readonly #selecting = new Map<string, Route>();
  readonly #plain = new Set<string>();
  readonly #numbers = new Map<unknown, number>();

  constructor(
    private readonly lease: TakenLease,
    private readonly fetch: Fetch,
  ) {}

  /** Returns the parts of a write, with one more if its own `fetch` can add values that the worker does not see. */
  allParts({ fetch, dispatcher, parts }: Access): Part[] {
    return dispatcher || (fetch !== this.fetch && fetch !== globalThis.fetch) ? [...parts, OWN_FETCH] : parts;
  }

  /** Returns the write's route, if a part without a usual name selects its database. */
  async beforeWrite(target: string, access: Access): Promise<Route | undefined> {
    const write = this.#subject(target, access);
    if (write.service.probesLeft > 0 && !this.#maySpendToken(write) && !this.#isKnown(write))
      await this.#probe(write, false).catch(ignoreOutage);
    return this.#selecting.get(write.id);
  }

  /** Like `beforeWrite`, for a write whose response has named its guard. */
  async afterSuccess(target: string, access: Access, guard: string): Promise<Route | undefined> {
    const write = this.#subject(target, access);
    const { probesLeft, plainGuards } = write.service;
    if (!plainGuards.has(guard) && (probesLeft > 0 || databaseOf(guard)) && !this.#isKnown(write)) {
      try {
        await this.#probe(write, true);
        if (!this.#selecting.has(write.id)) plainGuards.add(guard);
      } catch (error) {
        ignoreOutage(error);
      }
    }
    return this.#selecting.get(write.id);
  }

  /** Like `beforeWrite`, for a write of unknown outcome. Its retry may have another credential. */
  async afterFailure(target: string, access: Access): Promise<Route | undefined> {
    const write = this.#subject(target, access);
    if (!this.#isKnown(write)) {
      try {
        await this.#probe(write, true);
        if (!this.#selecting.has(write.id)) return await this.#routeWithDatabase(write);
      } catch (error) {
        ignoreOutage(error);
      }
    }
    return this.#selecting.get(write.id);
  }

  /** Compares the databases of two routes. The second is tried only after the first has been answered. */
  async compare(target: string, accesses: [Access, Access], isPatient = false): Promise<Comparison> {
    const guards = [new Set<string>(), new Set<string>()] as const;
    for (const turn of TURNS) {
      const guard = await this.#guardAt(target, accesses[turn], isPatient);
      if (!guard) return { verdict: "refused" };
      if (guards[turn ? 0 : 1].has(guard)) return { verdict: "same", guard };
      guards[turn].add(guard);

      const [first, second] = [[...guards[0]].map(databaseOf), [...guards[1]].map(databaseOf)];
      if (turn && [...first, ...second].every(Boolean) && !first.some((each) => second.includes(each)))
        return { verdict: "apart", guard };
    }

    // Each route has kept to an ID of its own, which replicas of one service would not do.
    const isSteady = guards.every(({ size }) => size === 1);
    return isSteady ? { verdict: "apart", guard: [...guards[1]][0] } : { verdict: "unclear" };
  }

  async #probe(write: Subject, isSent: boolean): Promise<void> {
    const { target, access, parts, named, service, id } = write;
    service.probesLeft--;
    const { verdict, guard: compared } = await this.compare(target, [this.#with(write, named), access]);
    debugJob(this.lease, "the routes to %s compare as %s", target, verdict);

    if (verdict === "same") {
      service.plainGuards.add(compared!);
      // If `fetch` hides a login, a retry with another credential cannot be probed before it is sent.
      if (!this.#maySpendToken(write)) this.#plain.add(`${target} ${id}`);
      return;
    }
    const guard = verdict === "refused" && isSent ? await this.#guardAt(target, access) : compared;
    const selectors = guard ? await this.#selectors(write, verdict) : [];

    if (guard && selectors.length > 0) {
      service.probesLeft++;
      const route = routeOf(this.lease.job, parts, [], selectors);
      route.withheld.push([SELECTS, ""], digested(this.lease.job, [GUARD, guard]));
      this.#selecting.set(id, route);
    } else {
      service.probesLeft = 0;
    }
  }

  /** Leaves out one part after another. `whole` is the verdict for leaving out all of them. */
  async #selectors(write: Subject, whole: Verdict): Promise<Part[]> {
    const selectors: Part[] = [];
    let kept = write.parts;
    for (const part of write.parts.filter((each) => !write.named.includes(each))) {
      const fewer = kept.filter((each) => each !== part);
      const verdict =
        fewer.length === write.named.length
          ? whole
          : (await this.compare(write.target, [this.#with(write, fewer), this.#with(write, kept)])).verdict;
      if (verdict === "same") kept = fewer;
      // A router that needs a short value rejects a request without it, as a login does for a token.
      else if ([verdict, whole].includes("apart") || (verdict === "refused" && isShort(part)))
        selectors.push(part);
    }
    return selectors;
  }

  /** Names the write's database, if the service accepts a credential twice and so can check a retry's. */
  async #routeWithDatabase({ target, access, parts, named }: Subject): Promise<Route | undefined> {
    const secrets = parts.filter((part) => !mayBeStored(part) && !named.includes(part));
    const database = secrets.length > 0 && databaseOf(await this.#guardAt(target, access));
    if (!database || database !== databaseOf(await this.#guardAt(target, access))) return undefined;

    const route = routeOf(this.lease.job, parts, [], secrets);
    route.withheld.push(digested(this.lease.job, [DATABASE, database]));
    return route;
  }

  async #guardAt(target: string, access: Access, isPatient = false): Promise<string | undefined> {
    return (await lookUp(this.lease, target, access, { keys: [], isPatient }))?.guard;
  }

  /** Returns the way to send a lookup with some of a write's parts. */
  #with({ access }: Subject, parts: Part[]): Access {
    if (!parts.includes(OWN_FETCH)) return { fetch: this.fetch, parts };
    return { ...access, parts: parts.filter((part) => part !== OWN_FETCH) };
  }

  /** The worker's `fetch` may pass a login by itself, so its answer does not show that there is none. */
  #maySpendToken({ parts }: Subject): boolean {
    return this.fetch !== globalThis.fetch && !parts.every(mayBeStored);
  }

  #isKnown({ target, parts, named, id }: Subject): boolean {
    return parts.length === named.length || this.#plain.has(`${target} ${id}`) || this.#selecting.has(id);
  }

  #subject(target: string, access: Access): Subject {
    const [origin, parts, named] = [originOf(target), this.allParts(access), counted(access.parts, [])];
    const key = JSON.stringify([origin, named]);
    const service = this.#services.get(key) ?? { probesLeft: MAX_IDLE_PROBES, plainGuards: new Set() };
    this.#services.set(key, service);

    const id = JSON.stringify([
      origin,
      parts,
      this.#numberOf(access.fetch),
      this.#numberOf(access.dispatcher),
    ]);
    return { target, access, parts, named, service, id };
  }

  #numberOf(object: unknown): number {
    if (!this.#numbers.has(object)) this.#numbers.set(object, this.#numbers.size);
    return this.#numbers.get(object)!;
  }
}

export function ignoreOutage(error: unknown): undefined {
  if (!(error instanceof Unavailable)) throw error;
}
