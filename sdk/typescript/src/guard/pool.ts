/** A view of a pool that sends a handler's statements to the handler's transaction. */
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import type { Pool, PoolClient } from "pg";
import type { Session } from "./session.js";

type Method = (...parameters: unknown[]) => unknown;
type Connected = (error: undefined, client: PoolClient, release: () => void) => void;

export class RoutedPool {
  readonly #sessions = new AsyncLocalStorage<Session>();
  readonly view: Pool;

  constructor(private readonly pool: Pool) {
    this.view = new Proxy(this.pool, {
      get: (pool, name): unknown => {
        if (name === "query") return this.#query;
        if (name === "connect") return this.#connect;
        return Reflect.get(pool, name);
      },
      // A library that has its own copy of `pg` takes the pool for settings, and would connect by itself.
      ownKeys: () => {
        throw new TypeError(
          "`guard.pool` was copied instead of used as a pool, so its statements would not be guarded; " +
            "check with `npm ls pg` that only one version is installed, and run `npm dedupe`",
        );
      },
    });
  }

  run<T>(session: Session, work: () => Promise<T>): Promise<T> {
    return this.#sessions.run(session, work);
  }

  readonly #query: Method = (...parameters) => {
    const target = this.#sessions.getStore()?.client() ?? this.pool;
    return (target.query as Method).apply(target, parameters.map(inContext));
  };

  readonly #connect = (callback?: Connected): unknown => {
    const client = this.#sessions.getStore()?.client();
    if (!client) return (this.pool.connect as Method).call(this.pool, inContext(callback));
    return deliverClient(client, callback);
  };
}

/** Completes a call of `pool.connect`, which takes a callback or returns a promise. */
export function deliverClient(client: PoolClient, callback: unknown): unknown {
  if (!callback) return Promise.resolve(client);
  return process.nextTick(callback as Connected, undefined, client, () => client.release());
}

/** `pg` calls back in the context that opened the connection, which may be that of another request's handler. */
export function inContext(parameter: unknown): unknown {
  return typeof parameter === "function" ? AsyncResource.bind(parameter as Method) : parameter;
}
