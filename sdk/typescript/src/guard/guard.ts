/** The guard of one tenant in one PostgreSQL database. */
import { setTimeout as sleep } from "node:timers/promises";
import type { ClientBase, Pool } from "pg";
import { logError } from "../common/log.js";
import type { Realm } from "./cluster/fences.js";
import { type Reseeded, decideCluster, reseed } from "./cluster/history.js";
import { Link } from "./cluster/link.js";
import type { Verifier } from "./cluster/verifier.js";
import { type GuardOptions, resolveSettings } from "./common/options.js";
import type { Rejection } from "./common/rejection.js";
import type { HandlerResult } from "./common/response.js";
import { call } from "./database/calls.js";
import { OLD_SCHEMA, isOldSchema } from "./database/database.js";
import { checkDatabase } from "./database/setup.js";
import { callAlone } from "./database/transactions.js";
import { Accounts } from "./route/accounts.js";
import { Lookups } from "./route/lookup.js";
import { tagRequests } from "./route/request-tags.js";
import { UndeclaredRoutes } from "./route/undeclared.js";
import { Engine } from "./write/engine.js";
import type { Settings } from "./write/execution.js";
import { observation } from "./write/records.js";
import { type UnknownOperation, listUnknown, resolveUnknown } from "./write/unknown.js";

const MIN_EVICTION_INTERVAL_MS = 1000;
const MAX_EVICTION_INTERVAL_MS = 600_000;

/**
 * Rejects stale, out-of-scope and unapproved writes, and replays retries.
 *
 * The guard tags an agent's statements in `pg`, so that they cannot change a protected row outside a guarded write. It
 * follows the request's asynchronous context, and misses a statement of another driver or of a worker thread.
 *
 * A queue or a batch loader that requests share runs a task in the context of another. An agent's change can then pass,
 * and a person's can fail. Wrap the task in `AsyncResource.bind` when you queue it. A promise library with its own
 * scheduler is such a queue, and also misleads Sequelize's `useCLS`. The guard corrects only Prisma 7's loader, and a
 * Bluebird that is neither bundled nor from `getNewLibraryCopy`.
 *
 * If a handler itself authenticates and does not call `db`, the option `agent` must read the credential from the
 * request. If a library such as `ws` takes a connection before the framework sees it, `agent` gets Node's
 * `IncomingMessage`.
 *
 * Give the pool a `connectionTimeoutMillis` and a `query_timeout`, or a write can wait indefinitely.
 * `NODE_DEBUG=ringfence` logs the guard's decisions.
 *
 * An idle guard sends no query, except to maintain its tables: within ten minutes of its last activity, and when the
 * responses of that activity expire.
 */
export class Guard {
  /** The tenant whose grants are accepted. */
  readonly tenant: string;
  /** How long responses are replayed. */
  readonly retentionMs: number;
  /** @internal */
  readonly engine: Engine;
  /** @internal */
  readonly link: Link;
  /** @internal */
  readonly accounts: Accounts;
  /** @internal */
  readonly lookups: Lookups;
  /** @internal */
  readonly undeclared: UndeclaredRoutes;
  readonly #pool: Pool;
  readonly #settings: Settings;
  readonly #stop = new AbortController();
  #evicting: Promise<void> | undefined;
  #stopTagging: (() => void) | undefined;

  private constructor(
    options: GuardOptions,
    /** @internal */
    readonly defaultIsolation: string,
  ) {
    const { pool, tenant = "default", onError = logError } = options;
    this.#pool = pool;
    // The link enables receipts once it knows that the client has a token.
    this.#settings = resolveSettings(options, true);
    this.#settings.hasReceipts = false;
    this.engine = new Engine(pool, this.#settings, (message, cause) =>
      onError(new Error(`ringfence: ${message}${isOldSchema(cause) ? `; ${OLD_SCHEMA}` : ""}`, { cause })),
    );
    this.link = new Link(this.engine, options, tenant);
    this.accounts = new Accounts(options.agent);
    this.undeclared = new UndeclaredRoutes(options.unguarded ?? [], this.accounts);
    this.lookups = new Lookups(this.engine, this.link, this.accounts);
    this.tenant = tenant;
    this.retentionMs = this.#settings.retentionMs;
  }

  /**
   * Fetches the cluster's keys, and starts to follow revocations and to send receipts, which needs a token. With the
   * option `agent`, it waits at most one second for the cluster, and agents get `503 busy` until that is reached.
   */
  static async connect(options: GuardOptions): Promise<Guard> {
    const { defaultIsolation } = await checkDatabase(options.pool);
    const guard = new Guard(options, defaultIsolation);
    await guard.lookups.readId(options.pool);
    await (options.agent ? guard.link.connectInBackground() : guard.link.connect());
    guard.#stopTagging = tagRequests(guard.undeclared, options.pool);
    guard.#evicting = guard.#evictPeriodically();
    return guard;
  }

  /**
   * Returns the database for a handler: the guard's transaction during an agent's write, and otherwise `usual`.
   *
   * In an agent's write, the handler's transactions share one connection. If they overlap, they commit together, so run
   * those with different settings one after the other. A commit fails the write if another transaction stays open and
   * silent for 5 s, unless the route is `atomic`. `SET LOCAL ROLE` lasts until the end of the transaction that sets it.
   *
   * Call this first in the handler, and take advisory locks through its result too. A handler that never calls it gets
   * `409 outcome_unknown` if its resource has changed meanwhile. If it has waited for something without using `pg`, any
   * change of a protected row outside a guarded write has that effect. Middleware must never serve a guarded write
   * itself, because a lookup would find no record of it.
   *
   * On the guard's connection, a statement's `name` is ignored and a listener ends with its client's release, because
   * the ORM client of the next write gets the same connection.
   *
   * If middleware checks out a client for each request, pass that as `usual`, and give the guard a separate pool.
   * Requests that each hold one connection and wait for a second can exhaust a shared pool.
   *
   * @param request - The request that the handler was given, or Hono's context.
   * @param usual - The application's pool or client of `pg`, its Sequelize, or its TypeORM data source. A single
   * client needs the option `prepare`. With Sequelize, pass a transaction of the result to each call of a model.
   * @throws Rejection if an agent is writing to a route that is neither guarded nor listed in `unguarded`.
   */
  db<Db extends Pool | ClientBase | { connectionManager: object } | { entityMetadatas: object[] }>(
    request: object,
    usual: Db,
  ): Db;
  /**
   * Does the same for an ORM that takes a pool.
   *
   * For Prisma 8, `open` is `(pool) => postgres({ contract, pg: pool, verifyContractSignature: false })`. Without the
   * last option, each write would read the contract's signature again. For Prisma 7, it returns
   * `new PrismaClient({ adapter: new PrismaPg(pool) })`, and for Drizzle `drizzle(pool)`. Prisma commits after a nested
   * write, such as a `create` with its children.
   *
   * @param request - The request that the handler was given, or Hono's context.
   * @param usual - The application's client, such as that of Prisma or Drizzle.
   * @param open - Creates such a client on a pool. It is called once for each write of an agent.
   */
  db<Db extends object>(request: object, usual: Db, open: (pool: Pool) => Db): Db;
  db(request: object, usual: object, open?: (pool: Pool) => object): object {
    const { databases } = this.engine;
    if (!databases.isBound(request)) this.undeclared.checkAgain(request);
    return databases.of(request, usual, open);
  }

  /** The ID of the cluster whose grants are accepted. It is empty until the guard has reached the cluster. */
  get cluster(): string {
    return this.link.cluster ?? "";
  }

  /** @internal */
  get verifier(): Verifier {
    return this.link.verifier();
  }

  get #realm(): Realm {
    return { cluster: this.verifier.keys.cluster, tenant: this.tenant };
  }

  /** When the last message of the fences stream was stored. A healthy stream sends one every 15 s. */
  get lastEventAt(): Date | undefined {
    return this.link.lastEventAt;
  }

  /** Raises the high-water marks of a grant that came with a read, so that older holders are rejected. */
  async observe(grant: string): Promise<void> {
    const claims = await this.verifier.grant(grant);
    await callAlone(this.#pool, observation(claims));
  }

  /**
   * Protects a restored database: rejects all grants older than `grant`, and skips the versions that may be lost.
   *
   * @param grant - The grant of a lease that was acquired after the restore.
   * @param scopes - The scopes whose older grants are rejected. Default: all.
   * @throws Error if the service's tables were restored without the guard's records.
   */
  async reseed(grant: string, scopes: string[] = ["**"]): Promise<Reseeded> {
    return reseed(this.engine, await this.verifier.grant(grant), scopes);
  }

  /** Honours the records of a cluster that this one replaces. Their keys replay, and their unknown effects block. */
  async adopt(cluster: string): Promise<void> {
    return decideCluster(this.engine, this.#realm, cluster, "adopt");
  }

  /** Ignores the records of another cluster, so that their keys can run again. The records are not deleted. */
  async discard(cluster: string): Promise<void> {
    return decideCluster(this.engine, this.#realm, cluster, "discard");
  }

  async #evictPeriodically(): Promise<void> {
    const { signal } = this.#stop;
    const intervalMs = Math.min(
      Math.max(this.retentionMs, MIN_EVICTION_INTERVAL_MS),
      MAX_EVICTION_INTERVAL_MS,
    );
    let ranAt = -Infinity;
    while (await sleep(intervalMs, true, { signal, ref: false }).catch(() => false)) {
      // An idle guard runs this only twice: after its last activity, and when the responses of that have expired.
      const { lastAt } = this.engine.activity;
      const [now, expiresAt] = [performance.now(), lastAt + this.retentionMs + MIN_EVICTION_INTERVAL_MS];
      const isDue = ranAt <= lastAt || (ranAt < expiresAt && expiresAt <= now);
      if (!isDue || !this.link.cluster) continue;
      await this.retire().then(
        () => (ranAt = now),
        (error) => this.engine.report("failed to evict stored responses; retrying", error),
      );
    }
  }

  /** Evicts the responses that are past their retention, as the guard does periodically. Returns their number. */
  async retire(): Promise<number> {
    const maintenance = call("ringfence.maintain", {
      of_cluster: this.#realm.cluster,
      of_tenant: this.tenant,
      retention_ms: this.retentionMs,
      now_unix_ms: this.#settings.clock?.(),
    });
    return callAlone(this.#pool, maintenance);
  }

  /** Lists the operations whose outcome is unknown, earliest deadline first, also those of adopted clusters. */
  async unknown(limit = 100): Promise<UnknownOperation[]> {
    return listUnknown(this.engine, this.#realm, limit);
  }

  /**
   * Records the outcome of an unknown external effect, and so unblocks its resource.
   *
   * @param operation - An item of {@link Guard.unknown}.
   * @param outcome - The response if the effect happened, a `FinalRejection` if the provider refused it, or a
   * `Rejection` if nothing happened and a retry may run it.
   * @param evidence - How the outcome was determined, for the audit journal.
   * @throws Rejection if the operation is not unknown, or if nothing is said to have happened before its deadline.
   */
  async resolve(
    operation: Pick<UnknownOperation, "principal" | "key" | "otherCluster">,
    outcome: HandlerResult | Rejection,
    evidence: string,
  ): Promise<void> {
    return resolveUnknown(this.engine, this.#realm, operation, outcome, evidence);
  }

  /** Stops the background tasks. Unsent receipts stay in the outbox. Close the pool afterwards. */
  async close(): Promise<void> {
    this.#stop.abort();
    this.#stopTagging?.();
    await this.link.close();
    await this.#evicting;
  }
}
