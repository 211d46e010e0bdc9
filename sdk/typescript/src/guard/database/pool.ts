/** A view of a pool that sends a handler's statements to the handler's transaction. */
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import type { Pool, PoolClient } from "pg";
import { patchPrisma, withOwnBatches } from "./patches/prisma.js";

type Method = (...parameters: unknown[]) => unknown;
type Connected = (error: undefined, client: PoolClient, release: () => void) => void;

export class RoutedPool {
  /** The pool of the running handler. */
  readonly #pools = new AsyncLocalStorage<Pool>();
  readonly view: Pool;

  constructor(private readonly pool: Pool) {
    let isPrismaPatched = false;
    this.view = poolView(pool, {
      query: this.#query,
      connect: this.#connect,
      // Prisma's adapter reads this when it is created. An application that does not use the view gets no patch.
      get options() {
        if (!isPrismaPatched) patchPrisma();
        isPrismaPatched = true;
        return pool.options;
      },
    });
  }

  run<T>(pool: Pool, work: () => Promise<T>): Promise<T> {
    return this.#pools.run(pool, () => withOwnBatches(work));
  }

  readonly #query: Method = (...parameters) => {
    const target = this.#pools.getStore() ?? this.pool;
    return (target.query as Method).apply(target, parameters.map(inContext));
  };

  readonly #connect = (callback?: Connected): unknown => {
    const target = this.#pools.getStore() ?? this.pool;
    return (target.connect as Method).call(target, inContext(callback));
  };
}

/** Returns a view of an object in which some members are replaced. */
export function overlay<T extends object>(target: T, members: object, traps?: ProxyHandler<T>): T {
  return new Proxy(target, {
    ...traps,
    get: (_, name): unknown => Reflect.get(Object.hasOwn(members, name) ? members : target, name),
  });
}

export function poolView(pool: Pool, members: object): Pool {
  return overlay(pool, members, {
    // A library that has its own copy of `pg` takes the pool for settings, and would connect by itself.
    ownKeys: () => {
      throw new TypeError(
        "the pool from `guard.db` or `guard.pool` was copied instead of used as a pool, so its statements would " +
          "not be guarded; check with `npm ls pg` that only one version is installed, and run `npm dedupe`",
      );
    },
  });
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
