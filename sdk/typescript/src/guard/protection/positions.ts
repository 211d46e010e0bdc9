/**
 * The read positions in the responses to agents.
 *
 * A position is taken when the request arrives. A later one would cover changes to the rows that middleware has
 * already loaded, which the response does not show.
 */
import type { ServerResponse } from "node:http";
import { Rejection } from "../common/rejection.js";
import { RESOURCE_HEADER } from "../common/replays.js";
import { isOutage } from "../database/database.js";
import type { Guard } from "../guard.js";
import { hasGuardHeader } from "../route/accounts.js";
import { LOOKUP_HEADER } from "../route/lookup.js";
import { pathOf, patternOf } from "../route/route.js";
import type { RequestHead } from "../route/undeclared.js";
import { Arrival } from "./arrival.js";
import { addVary, beforeHeaders, isRead } from "./caching.js";
import { beforeOutput } from "./late-headers.js";
import { type DirectRead, type ReadStart, beginDirectRead, readPosition } from "./reads.js";

/** The gateway asks with a header that does not get an undeclared POST rejected. */
const WANT_HEADER = "want-ringfence-read-position";

const NO_ARRIVALS =
  "the route checks positions, but the guard does not see the application's reads; give `guardRoutes` the " +
  "application that you serve, or without an adapter, await `table.readPosition` for every request";
const SEVERAL_DATABASES =
  "the routes that use read positions are in several databases; in all but one, pass `positions: false` to each " +
  "protected route, and remove `direct`";

/** The resource of a direct read, or `true` if its response names it. */
export type Shown = string | true;

type Matcher = (method?: string, url?: string) => Shown | undefined;

const applications = new WeakMap<object, ReadPositions>();

/** The positions of one application, for all of its guards. */
export class ReadPositions {
  readonly #guards = new Set<Guard>();
  readonly #directReads: Matcher[] = [];
  readonly #taggedReads: { matches: Matcher; family: string | undefined }[] = [];
  /** The families of the direct reads, or null for one whose response names its resource. */
  readonly #directFamilies = new Set<string | null>();
  /** The direct read of each request, which its position and its ETag share. */
  readonly #begun = new WeakMap<object, DirectRead>();
  readonly #endpoints: RegExp[] = [];
  #hasArrivals = false;

  /** `install` makes the application call `isWanted` and `take` before any middleware. */
  constructor(private readonly install?: (positions: ReadPositions) => void) {}

  static of(app: object, install?: (positions: ReadPositions) => void): ReadPositions {
    if (!applications.has(app)) applications.set(app, new ReadPositions(install));
    return applications.get(app)!;
  }

  get isUsed(): boolean {
    return this.#guards.size > 0;
  }

  use(guard: Guard): void {
    if (!this.isUsed) this.install?.(this);
    this.#guards.add(guard);
    guard.engine.usesPositions = true;
  }

  /** Notes a read of the resources in `template`, or with null, one whose response names its resource. */
  addRead(matches: Matcher, template: string | null, direct: boolean | undefined): void {
    const family = template?.replace(/\{[^}]*\}/g, "{}");
    if (direct) {
      this.#directReads.push(matches);
      this.#directFamilies.add(family ?? null);
    } else {
      this.#taggedReads.push({ matches, family: direct === false ? undefined : family });
    }
  }

  /** Notes a path at which only the body shows whether a request reads. */
  addEndpoint(path: string): void {
    this.#endpoints.push(new RegExp(patternOf(path), "i"));
  }

  /** Fails a write whose caller's reads have had no positions. */
  checkArrivals(): void {
    if (!this.#hasArrivals) throw new TypeError(NO_ARRIVALS);
  }

  /** Returns whether an arriving request needs a position. The response to any caller's read says that this varies. */
  arrive(head: RequestHead, res: ServerResponse): boolean {
    if (isRead(head.method)) beforeHeaders(res, (_status, headers) => addVary(headers));
    return this.isWanted(head);
  }

  /** Returns whether an arriving request needs a position. */
  isWanted(head: RequestHead): boolean {
    this.#hasArrivals = true;
    return this.#wantsPosition(head);
  }

  #wantsPosition(head: RequestHead): boolean {
    const { method, headers } = head;
    if (!hasGuardHeader(headers)) return headers[WANT_HEADER] !== undefined;
    if (method === "GET") return headers[LOOKUP_HEADER] === undefined;

    if (this.#endpoints.some((pattern) => pattern.test(pathOf(head.url ?? "")))) return true;

    // A guarded write gets its position at admission. Its path does not identify it, because a search such as
    // `POST /notes/search` can hide `POST /notes/:id`.
    return ![...this.#guards].some(({ undeclared }) => undeclared.needsGuard(head));
  }

  /** Returns the direct read of a request, if it has begun. */
  begun(request: object): DirectRead | undefined {
    return this.#begun.get(request);
  }

  /** Begins the direct read of an arriving request, if it is one. Either its ETag or its position can be taken first. */
  begin(head: RequestHead, request: object): DirectRead | undefined {
    const isWanted = this.isUsed && head.method === "GET" && this.#wantsPosition(head);
    return this.begun(request) ?? (isWanted ? this.#begin(head, request, this.#shownBy(head)) : undefined);
  }

  #begin(head: RequestHead, request: object, shown: Shown | undefined): DirectRead | undefined {
    // A query could select only some fields.
    if (head.method !== "GET" || shown === undefined || /\?./.test(head.url ?? "")) return undefined;
    const resource = shown === true ? undefined : shown;
    const known = this.begun(request);
    if (known && known.resource === resource) return known;

    const [first] = this.#guards;
    const direct = beginDirectRead(first!.engine, resource);
    this.#begun.set(request, direct);
    return direct;
  }

  /** Without a position, a later write would not be checked against this read, so it is rejected. */
  async take(
    head: RequestHead,
    request: object,
    shown = this.#shownBy(head),
  ): Promise<Arrival | Rejection> {
    const engines = [...this.#guards].map(({ engine }) => engine);
    const { report } = engines[0]!;
    const direct = this.#begin(head, request, shown);
    let starts;
    try {
      starts = await Promise.all(
        engines.map((engine, index) => (direct && index === 0 ? startOf(direct) : readPosition(engine))),
      );
    } catch (error) {
      report("failed to take a read position; connect the guard to the primary", error);
      return new Rejection("busy", "the service cannot take a read position from its database; retry later");
    }

    const positions = starts.map((start) => start.read_position);
    // A client keeps one position for a service, which would conflict with every row of the other database.
    if (new Set(positions.map((each) => each.split(".")[0])).size > 1) {
      report(SEVERAL_DATABASES, undefined);
      return new Rejection("internal", SEVERAL_DATABASES);
    }

    return new Arrival(positions.sort()[0]!, head.method === "GET", starts[0]!, request, direct);
  }

  /** Does the same, and adds the position to a response when its status is known. */
  async addTo(res: ServerResponse, head: RequestHead, shown?: Shown): Promise<Rejection | undefined> {
    const arrival = await this.take(head, head, shown);
    if (arrival instanceof Rejection) return arrival;

    beforeHeaders(res, (status, headers) => arrival.addTo(status, headers));
    if (arrival.isNamedByResponse) beforeOutput(res, RESOURCE_HEADER, (status, named) => arrival.finish(status, named));
    return undefined;
  }

  /** If the paths of several resources match, only the framework knows which one the response shows. */
  #shownBy({ method, url }: RequestHead): Shown | undefined {
    // An ETag stands for its whole resource, unless the service says that another read shows more.
    const isWhole = (family?: string) =>
      family !== undefined && !this.#directFamilies.has(family) && !this.#directFamilies.has(null);
    const tagged = this.#taggedReads.filter(({ matches }) => matches(method, url));
    const reads = [
      ...this.#directReads,
      ...tagged.filter(({ family }) => isWhole(family)).map(({ matches }) => matches),
    ];

    const resources = new Set(reads.flatMap((resourceOf) => resourceOf(method, url) ?? []));
    if (resources.has(true) && tagged.length > 0) return undefined;
    return resources.size === 1 ? [...resources][0] : undefined;
  }
}

/** If the version cannot be taken, the position alone decides. */
async function startOf({ engine, resource, start }: DirectRead): Promise<ReadStart> {
  try {
    return await start;
  } catch (error) {
    if (resource === undefined || isOutage(error)) throw error;
    const withoutVersion = await beginDirectRead(engine).start;
    engine.report(`failed to take the version of ${resource} for its direct read`, error);
    return withoutVersion;
  }
}
