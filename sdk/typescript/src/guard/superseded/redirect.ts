/**
 * The superseded way into the guard's transaction: every statement in the handler's asynchronous context is
 * redirected, whichever client of `pg` it was sent to.
 */
import type { Client, ClientBase, Pool, PoolClient } from "pg";
import { logError } from "../../common/log.js";
import { debugGuard, warnAboutSetup } from "../common/diagnostics.js";
import { type Interceptor, intercepting } from "../database/interception.js";
import { Join } from "../database/join.js";
import { type Query, type Send, isSubmittable, textOf, withConventions } from "../database/queries.js";
import { ReadOnlyConnection } from "../database/read-only.js";
import { ROLLED_BACK } from "../database/request-databases.js";
import type { Session } from "../database/session.js";
import { asLocalSettings, controlOf, isSettingCall } from "../database/statements.js";
import { Connections } from "./connections.js";
import { patchPg } from "./patches/pg.js";
import { patchPrisma } from "./patches/prisma.js";
import { patchSequelize } from "./patches/sequelize.js";

const SUPERSEDED =
  "protected routes redirect the statements of `pg` by their asynchronous context, which is superseded. A " +
  "queue or batch loader that requests share, or a bundled Prisma, can move a statement into another " +
  "request's transaction, where it can be lost, or out of its own, where it is unchecked. A redirected " +
  "statement also loses its connection's temporary tables, locks and settings with computed names. Take " +
  "each handler's database from `guard.db(request, …)`, and then set `redirect: false`";

export function installRedirection(pool: Pool): void {
  warnAboutSetup(SUPERSEDED);
  patchPg(pool);
  patchPrisma();
  patchSequelize();
}

export class Redirect extends Join implements Interceptor {
  readonly #connections: Connections;
  /** The session's client for each of the application's. */
  readonly #clients = new Map<object, PoolClient>();
  readonly #readers = new Map<object, ReadOnlyConnection>();

  constructor(
    session: Session,
    private readonly pool: Pool,
    private readonly committed: Promise<boolean>,
  ) {
    super(session);
    this.#connections = new Connections(session, pool);
  }

  override run<T>(handler: () => Promise<T>): Promise<T> {
    return super.run(() => intercepting(this, handler));
  }

  /** If handlers took a second connection from the guard's pool, they could all wait for each other. */
  connect(pool: Pool): PoolClient | undefined {
    return this.hasEnded || pool.options !== this.pool.options ? undefined : this.client();
  }

  query(client: ClientBase, parameters: unknown[], send: Send): unknown {
    if (this.hasEnded) return withConventions(parameters, (...call) => this.#sendLate(client, send, ...call));
    return this.enqueue(parameters, async (query, values, leaveQueue) => {
      if (client === this.session.db || (await this.#connections.canJoin(client, send))) {
        debugGuard("redirected a statement to the guard's transaction");
        return this.#join(client, send, query, values);
      }
      debugGuard("a statement is for another database, and is not checked");
      // There, it may wait for a lock that a later statement releases.
      leaveQueue();
      return send(query, values);
    });
  }

  afterCommit(hook: () => unknown): void {
    this.committed
      .then((isCommitted) => isCommitted && hook())
      .catch((cause) => logError(new Error("ringfence: an after-commit hook failed", { cause })));
  }

  restoreSettings(): Promise<void> {
    return this.#connections.restoreSettings();
  }

  protected override async forward(
    client: PoolClient,
    query: Query,
    values: unknown,
    origin: object = client,
  ): Promise<unknown> {
    const control = controlOf(textOf(query));
    if (control === "rollback" || control === "undo") this.#connections.noteRollback();
    else if (!this.hasEnded) await this.#connections.adoptSettings(origin);
    return super.forward(client, query, values);
  }

  async #join(client: ClientBase, send: Send, query: Query, values: unknown): Promise<unknown> {
    // A setting also belongs to the client's own connection, which later serves other requests.
    if (client !== this.session.db) {
      const localSettings = asLocalSettings(textOf(query));
      if (localSettings) {
        await this.#connections.adoptSettings(client);
        await this.session.send(localSettings);
        return send(query, values);
      }
      if (isSettingCall(textOf(query)) && !isSubmittable(query)) await send(query, values);
    }

    if (!this.#clients.has(client)) this.#clients.set(client, this.session.client());
    return this.forward(this.#clients.get(client)!, withParsers(query, client as Client), values, client);
  }

  /** A task that outlives a committed handler is a writer like any other. After a rollback, it may only read. */
  async #sendLate(client: object, send: Send, query: Query, values: unknown): Promise<unknown> {
    if (await this.committed) {
      debugGuard("a statement follows its handler, and is not checked");
      return send(query, values);
    }
    if (!this.#readers.has(client)) this.#readers.set(client, new ReadOnlyConnection(send, ROLLED_BACK));
    return this.#readers.get(client)!.query(query, values);
  }
}

/** An ORM expects the rows as its own client would parse them. */
function withParsers(query: Query, client: Client): Query {
  if (isSubmittable(query)) return query;
  const types = { getTypeParser: client.getTypeParser.bind(client) };
  if (typeof query === "string") return { text: query, types };
  // The objects of SQL template libraries have accessors, which a copy would lose.
  return Object.create(query, { types: { value: query.types ?? types } }) as Query;
}
