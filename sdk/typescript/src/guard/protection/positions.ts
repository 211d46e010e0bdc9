/**
 * The read positions in the responses to agents.
 *
 * A position is taken when the request arrives. A later one would cover changes to the rows that middleware has
 * already loaded, which the response does not show.
 */
import type { ServerResponse } from "node:http";
import { POSITION_HEADER } from "../common/headers.js";
import { Rejection } from "../common/rejection.js";
import { evaluate } from "../database/database.js";
import type { Guard } from "../guard.js";
import { hasGuardHeader } from "../route/accounts.js";
import { LOOKUP_HEADER } from "../route/lookup.js";
import type { RequestHead } from "../route/undeclared.js";
import type { Engine } from "../write/engine.js";
import type { matchReads } from "./etags.js";

/** The gateway asks with a header that does not get an undeclared POST rejected. */
const WANT_HEADER = "want-ringfence-read-position";
export const OUTCOME_HEADER = "ringfence-outcome";
const ABSENT = [404, 410];

const NO_ARRIVALS =
  "the route has `positions`, but the guard does not see the application's reads; give `guardRoutes` the " +
  "application that you serve, or without an adapter, await `table.readPosition` for every request";
const SEVERAL_DATABASES =
  "the routes with `positions` or `direct` use several databases; keep those options for one database, and " +
  "use versions for the others";

/** Returns the header's value for a response with this status, if it gets one. */
export type PositionFor = (status: number) => string | undefined;

const applications = new WeakMap<object, ReadPositions>();

/** The positions of one application, for all of its guards. */
export class ReadPositions {
  readonly #guards = new Set<Guard>();
  readonly #directReads: ReturnType<typeof matchReads>[] = [];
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

  use(guard: Guard, directRead?: ReturnType<typeof matchReads>): void {
    if (!this.isUsed) this.install?.(this);
    this.#guards.add(guard);
    guard.engine.usesPositions = true;
    if (directRead) this.#directReads.push(directRead);
  }

  /** Fails a write whose caller's reads have had no positions. */
  checkArrivals(): void {
    if (!this.#hasArrivals) throw new TypeError(NO_ARRIVALS);
  }

  /** Returns whether an arriving request needs a position. */
  isWanted(head: RequestHead): boolean {
    this.#hasArrivals = true;
    const { method, headers } = head;
    if (!hasGuardHeader(headers)) return headers[WANT_HEADER] !== undefined;
    if (method === "GET") return headers[LOOKUP_HEADER] === undefined;

    // A guarded write gets its position at admission. Its path does not identify it, because a search such as
    // `POST /notes/search` can hide `POST /notes/:id`.
    return ![...this.#guards].some(({ undeclared }) => undeclared.needsGuard(head));
  }

  /** Without a position, a later write would not be checked against this read, so it is rejected. */
  async take(head: RequestHead, shown = this.#shownBy(head)): Promise<PositionFor | Rejection> {
    const guards = [...this.#guards];
    const { engine: first } = guards[0]!;
    const { report } = first;
    let positions;
    try {
      positions = await Promise.all(
        guards.map(({ engine }) => evaluate<string>(engine.pool, "ringfence.read_position()")),
      );
    } catch (error) {
      report("failed to take a read position; connect the guard to the primary", error);
      return new Rejection("busy", "the service cannot take a read position from its database; retry later");
    }

    // A client keeps one position for a service, which would conflict with every row of the other database.
    if (new Set(positions.map((each) => each.split(".")[0])).size > 1) {
      report(SEVERAL_DATABASES, undefined);
      return new Rejection("internal", SEVERAL_DATABASES);
    }

    const position = positions.sort()[0]!;
    const isGet = head.method === "GET";
    // A query could select only some fields.
    const isDirect = isGet && shown !== undefined && !/\?./.test(head.url ?? "");
    // `writeHead` cannot wait for a query, so this is asked before the status is known.
    const isAbsent = isDirect && (await hasNoRow(first, shown));
    return (status) => {
      const claimsAbsence = isGet && ABSENT.includes(status);
      if (isDirect && (status === 200 || (claimsAbsence && isAbsent))) return `${shown}=${position}`;
      return status < 400 || claimsAbsence ? position : undefined;
    };
  }

  /** Does the same, and adds the position to a response when its status is known. */
  async addTo(res: ServerResponse, head: RequestHead, shown?: string): Promise<Rejection | undefined> {
    const positionFor = await this.take(head, shown);
    if (positionFor instanceof Rejection) return positionFor;

    const writeHead = res.writeHead.bind(res) as (...parameters: unknown[]) => ServerResponse;
    res.writeHead = (status: number, ...rest: unknown[]) => {
      const position = positionFor(status);
      if (position && !isGuarded(res, rest)) res.setHeader(POSITION_HEADER, position);
      return writeHead(status, ...rest);
    };
    return undefined;
  }

  /** If the paths of several resources match, only the framework knows which one the response shows. */
  #shownBy({ method, url }: RequestHead): string | undefined {
    const resources = new Set(this.#directReads.flatMap((resourceOf) => resourceOf(method, url) ?? []));
    return resources.size === 1 ? [...resources][0] : undefined;
  }
}

/** A wrong parent in the URL, a permission filter or a soft delete gives 404 for a row that exists. */
async function hasNoRow(engine: Engine, resource: string): Promise<boolean> {
  try {
    return (await evaluate<number | null>(engine.pool, "ringfence.version($1)", [resource])) === null;
  } catch (error) {
    engine.report(`failed to find out whether ${resource} exists, so a 404 is not a direct read`, error);
    return false;
  }
}

/** The response of a guarded write must not advance its caller's position. */
function isGuarded(res: ServerResponse, parameters: unknown[]): boolean {
  const given = parameters.find((parameter) => typeof parameter === "object") ?? {};
  const names = Array.isArray(given) ? given.flat() : Object.keys(given);
  return res.hasHeader(OUTCOME_HEADER) || names.includes(OUTCOME_HEADER);
}
