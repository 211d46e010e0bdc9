/**
 * The interception of `pg`, through which a protected route's handler reaches the guard's transaction. It is at the
 * level of the driver's classes, because ORMs such as Sequelize keep their clients in pools of their own.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { ClientBase, Pool, PoolClient } from "pg";
import { deliverClient, inContext } from "./pool.js";

type Method = (this: never, ...parameters: unknown[]) => unknown;
type Prototype = Record<string, Method>;
type Driver = Partial<Record<"Client" | "Pool", { prototype: object }>>;

/** The receiver of one handler's calls. */
export interface Interceptor {
  /** Returns a client that takes no connection from the pool, or `undefined` to let the pool connect. */
  connect(pool: Pool): PoolClient | undefined;
  /** `send` passes parameters to the client's own connection. */
  query(client: ClientBase, parameters: unknown[], send: Send): unknown;
  /** Runs a hook if and when the guard commits. */
  afterCommit(hook: () => unknown): void;
}

export type Send = (...parameters: unknown[]) => unknown;

const interceptors = new AsyncLocalStorage<Interceptor | undefined>();
const patched = new WeakSet<object>();

export function intercepting<T>(interceptor: Interceptor, work: () => T): T {
  return interceptors.run(interceptor, work);
}

export function withoutInterception<T>(work: () => T): T {
  return interceptors.getStore() ? interceptors.run(undefined, work) : work();
}

/** Prepares the pool's copy of `pg`, and every other one that is loaded, because an ORM can bring its own. */
export function interceptDrivers(pool: Pool): void {
  patchPool(pool);
  patchClient((pool as Driver).Client?.prototype);
  for (const driver of loadedModules<Driver>("pg/lib/index.js")) {
    patchPool(driver.Pool?.prototype);
    patchClient(driver.Client?.prototype);
  }
  for (const { prototype } of loadedModules<{ prototype?: object }>("sequelize/lib/transaction.js")) {
    patchTransaction(prototype);
  }
}

/** A bundle may have no module cache. */
function loadedModules<Exports>(file: string): Exports[] {
  return Object.entries(require.cache ?? {})
    .filter(([path]) => path.replaceAll("\\", "/").endsWith(`/${file}`))
    .map(([, module]) => module?.exports as Exports);
}

// Callbacks are bound for every caller. Otherwise, the handler that releases a connection would pass its context
// on to the request that waits for it, and a person's statement would run in an agent's transaction.
function patchPool(instance: object | undefined): void {
  const prototype = claimPrototype(instance, "newClient");
  if (!prototype) return;

  wrap(prototype, "connect", (pool: Pool, [callback], connect) => {
    const client = interceptors.getStore()?.connect(pool);
    return client ? deliverClient(client, callback) : connect(callback);
  });
  // The statements that set a new connection up belong to that connection.
  wrap(prototype, "newClient", (_, parameters, newClient) => newClient(...parameters));
}

function patchClient(instance: object | undefined): void {
  const prototype = claimPrototype(instance, "getTypeParser");
  if (!prototype) return;

  wrap(prototype, "connect", (_, parameters, connect) => connect(...parameters));
  wrap(prototype, "query", (client: ClientBase, parameters, send) => {
    const interceptor = interceptors.getStore();
    return interceptor ? interceptor.query(client, parameters, send) : send(...parameters);
  });
}

/** Sequelize would run its hooks after the handler's own commit, which only releases a savepoint. */
function patchTransaction(instance: object | undefined): void {
  const prototype = claimPrototype(instance, "afterCommit");
  if (!prototype) return;

  wrap(prototype, "afterCommit", (transaction, [hook], afterCommit) => {
    const interceptor = interceptors.getStore();
    if (!interceptor || typeof hook !== "function") return afterCommit(hook);
    return afterCommit(() => interceptor.afterCommit(() => hook.call(transaction, transaction)));
  });
}

/** Returns the prototype that defines a method, unless an earlier call has returned it. */
function claimPrototype(object: object | null | undefined, method: string): Prototype | undefined {
  if (!object || patched.has(object)) return undefined;
  if (!Object.hasOwn(object, method)) return claimPrototype(Object.getPrototypeOf(object) as object, method);
  patched.add(object);
  return object as Prototype;
}

/** The original method runs outside the handler's context, and its callback in that of the caller. */
function wrap<Target>(
  prototype: Prototype,
  name: string,
  replacement: (target: Target, parameters: unknown[], original: Send) => unknown,
): void {
  const method = prototype[name]!;
  prototype[name] = function (...parameters) {
    const original: Send = (...given) => withoutInterception(() => method.apply(this, given));
    return replacement(this, parameters.map(inContext), original);
  };
}
