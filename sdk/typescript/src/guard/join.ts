/** The statements of a handler that knows nothing of the guard, on their way into the guard's transaction. */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Client, ClientBase, Pool, PoolClient } from "pg";
import { logError } from "../log.js";
import { Connections } from "./connections.js";
import { asRejection, isFailedNowait } from "./database.js";
import { type Interceptor, type Send, intercepting } from "./driver.js";
import { type Query, isSubmittable, textOf, withConventions } from "./queries.js";
import { FinalRejection, type Rejection } from "./rejection.js";
import type { Session } from "./session.js";
import { asLocalSettings, controlOf } from "./statements.js";

const ROLLED_BACK =
  "the guarded write was not committed, so the tasks of its handler cannot use the database";
const NOT_JOINED =
  "the handler sent no statement to the guard's transaction, so its changes, if any, were not checked; " +
  "the service must reach the guard's database through the `pg` driver";

type Execute = (query: Query, values: unknown, leaveQueue: () => void) => Promise<unknown>;

export class Join implements Interceptor {
  readonly #connections: Connections;
  /** The session's client for each of the application's. */
  readonly #clients = new Map<object, PoolClient>();
  /** The last statement. Each waits for the one before, so that no check of a connection changes their order. */
  #last: Promise<unknown> = Promise.resolve();
  #conflict: Rejection | undefined;
  #hasEnded = false;

  constructor(
    private readonly session: Session,
    private readonly pool: Pool,
    /** Resolves after the transaction, with whether the handler's changes were committed. */
    private readonly committed: Promise<boolean>,
  ) {
    this.#connections = new Connections(session);
  }

  /** Runs the handler, and the statements that it has started without waiting for them. */
  async run<T>(handler: () => Promise<T>): Promise<T> {
    const [result] = await Promise.allSettled([intercepting(this, handler)]);
    for (let last; last !== this.#last; await nextTurn()) await (last = this.#last);
    this.#hasEnded = true;

    // The handler's own error handling would hide that a retry can succeed, or what the owner has to correct.
    if (this.#conflict) throw this.#conflict;
    this.session.checkMisuse();
    if (result.status === "rejected") throw result.reason;
    return result.value;
  }

  /** The rejection is stored, because a retry would repeat a write that has bypassed the transaction. */
  checkJoined(): void {
    if (!this.session.hasQueries) throw new FinalRejection("internal", NOT_JOINED);
  }

  /** If handlers took a second connection from the guard's pool, they could all wait for each other. */
  connect(pool: Pool): PoolClient | undefined {
    if (this.#hasEnded || pool.options !== this.pool.options) return undefined;
    const client = this.session.client();
    const overrides: Record<string | symbol, unknown> = {
      __proto__: null,
      query: (...parameters: unknown[]) =>
        this.#enqueue(parameters, (query, values) => this.#forward(client, client, query, values)),
      release: () => void (this.#last = this.#last.then(() => client.release())),
    };
    return new Proxy(client, { get: (_, name): unknown => overrides[name] ?? Reflect.get(client, name) });
  }

  query(client: ClientBase, parameters: unknown[], send: Send): unknown {
    if (this.#hasEnded) return withConventions(parameters, (...call) => this.#sendLate(send, ...call));
    return this.#enqueue(parameters, async (query, values, leaveQueue) => {
      if (client === this.session.db || (await this.#connections.canJoin(client, send))) {
        return this.#join(client, send, query, values);
      }
      // In another database, this statement may wait for a lock that a later one releases.
      leaveQueue();
      return send(query, values);
    });
  }

  afterCommit(hook: () => unknown): void {
    this.committed
      .then((isCommitted) => isCommitted && hook())
      .catch((cause) => logError(new Error("ringfence: an after-commit hook failed", { cause })));
  }

  #enqueue(parameters: unknown[], execute: Execute): unknown {
    return withConventions(parameters, (query, values) => {
      const previous = this.#last;
      let leaveQueue!: () => void;
      this.#last = new Promise<void>((resolve) => (leaveQueue = resolve));
      return previous.then(() => execute(query, values, leaveQueue)).finally(leaveQueue);
    });
  }

  async #join(client: ClientBase, send: Send, query: Query, values: unknown): Promise<unknown> {
    // An ORM sets a new connection up in the context of any request, and later uses it for all of them.
    const localSettings = client !== this.session.db && asLocalSettings(textOf(query));
    if (localSettings) {
      await this.#connections.adoptSettings(client);
      await this.session.send(localSettings);
      const result = await send(query, values);
      await this.#connections.refresh(client, send);
      return result;
    }

    if (!this.#clients.has(client)) this.#clients.set(client, this.session.client());
    return this.#forward(client, this.#clients.get(client)!, withParsers(query, client as Client), values);
  }

  async #forward(origin: object, client: PoolClient, query: Query, values: unknown): Promise<unknown> {
    const control = controlOf(textOf(query));
    if (control === "rollback" || control === "undo") this.#connections.noteRollback();
    else if (!this.#hasEnded) await this.#connections.adoptSettings(origin);

    if (isSubmittable(query)) {
      // The driver reports an error to the query object, and not to its caller.
      const handleError: (error: unknown, ...rest: unknown[]) => void = query.handleError.bind(query);
      query.handleError = (error, ...rest: unknown[]) => {
        this.#noteError(error);
        handleError(error, ...rest);
      };
    }
    try {
      return await (client.query as Send)(query, values);
    } catch (error) {
      this.#noteError(error);
      throw error;
    }
  }

  #noteError(error: unknown): void {
    if (!isFailedNowait(error)) this.#conflict ??= asRejection(error);
  }

  /** A task that outlives a committed handler is a writer like any other. */
  async #sendLate(send: Send, query: Query, values: unknown): Promise<unknown> {
    const isHarmless = controlOf(textOf(query)) === "rollback" || asLocalSettings(textOf(query));
    if (!(await this.committed) && !isHarmless) throw new Error(ROLLED_BACK);
    return send(query, values);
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
