/** Whether the superseded redirection takes the calls of `pg` in this asynchronous context. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { ClientBase, Pool, PoolClient } from "pg";
import type { Send } from "./queries.js";

/** The receiver of one handler's calls. */
export interface Interceptor {
  /** Returns a client that takes no connection from the pool, or `undefined` to let the pool connect. */
  connect(pool: Pool): PoolClient | undefined;
  /** `send` passes parameters to the client's own connection. */
  query(client: ClientBase, parameters: unknown[], send: Send): unknown;
  /** Runs a hook if and when the guard commits. */
  afterCommit(hook: () => unknown): void;
}

const interceptors = new AsyncLocalStorage<Interceptor | undefined>();

export function currentInterceptor(): Interceptor | undefined {
  return interceptors.getStore();
}

export function intercepting<T>(interceptor: Interceptor, work: () => T): T {
  return interceptors.run(interceptor, work);
}

export function withoutInterception<T>(work: () => T): T {
  return interceptors.getStore() ? interceptors.run(undefined, work) : work();
}
