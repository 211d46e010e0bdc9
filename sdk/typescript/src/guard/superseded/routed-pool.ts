/** `guard.pool`, which sends the statements in a handler's asynchronous context to the handler's transaction. */
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import type { Pool } from "pg";
import { poolView } from "../database/pool.js";
import { patchPrisma, withOwnBatches } from "./patches/prisma.js";

type Method = (...parameters: unknown[]) => unknown;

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

  readonly #connect = (callback?: Method): unknown => {
    const target = this.#pools.getStore() ?? this.pool;
    return (target.connect as Method).call(target, inContext(callback));
  };
}

/** `pg` calls back in the context that opened the connection, which may be that of another request's handler. */
export function inContext(parameter: unknown): unknown {
  return typeof parameter === "function" ? AsyncResource.bind(parameter as Method) : parameter;
}
