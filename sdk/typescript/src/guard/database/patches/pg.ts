/**
 * The interception of `pg`, which only a guard with `redirect` installs. It is at the level of the driver's classes,
 * because ORMs such as Sequelize keep their clients in pools of their own.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { ClientBase, Pool, PoolClient } from "pg";
import { debugGuard, warnAboutSetup } from "../../common/diagnostics.js";
import { deliverClient, inContext } from "../pool.js";
import type { Send } from "../queries.js";
import { noteSettingNames } from "../setting-names.js";
import { loadedModules, ownerOf } from "../../common/modules.js";

type Method = (this: never, ...parameters: unknown[]) => unknown;
type Prototype = Record<string, Method>;
type Driver = Partial<Record<"Client" | "Pool", { prototype: object }>>;

const REQUIRED_METHODS = { Pool: ["connect", "newClient"], Client: ["connect", "query", "getTypeParser"] };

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
const patched = new WeakSet<object>();

export function currentInterceptor(): Interceptor | undefined {
  return interceptors.getStore();
}

export function intercepting<T>(interceptor: Interceptor, work: () => T): T {
  return interceptors.run(interceptor, work);
}

export function withoutInterception<T>(work: () => T): T {
  return interceptors.getStore() ? interceptors.run(undefined, work) : work();
}

/** Prepares the pool's copy of `pg`, and every other one that is loaded, because an ORM can bring its own. */
export function patchPg(pool: Pool): void {
  for (const driver of loadedModules<Driver>("pg/lib/index.js")) {
    checkDriver(driver);
    patchPool(driver.Pool?.prototype);
    patchClient(driver.Client?.prototype);
  }
  patchPool(pool);
  patchClient((pool as Driver).Client?.prototype);
}

function checkDriver(driver: Driver): void {
  for (const name of ["Pool", "Client"] as const) {
    const missing = REQUIRED_METHODS[name].find((method) => !ownerOf(driver[name]?.prototype, method));
    if (!missing) continue;
    warnAboutSetup(
      `a loaded version of pg has no \`${name}.${missing}\`, so the guard cannot redirect its statements ` +
        "reliably; use `guard.db` in the handlers, and set `redirect: false`",
    );
  }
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
    noteSettingNames(parameters);
    const interceptor = interceptors.getStore();
    return interceptor ? interceptor.query(client, parameters, send) : send(...parameters);
  });
}

/** Returns the prototype that defines a method, unless an earlier call has returned it. */
function claimPrototype(object: object | null | undefined, method: string): Prototype | undefined {
  const prototype = ownerOf(object, method);
  if (!prototype || patched.has(prototype)) return undefined;
  patched.add(prototype);
  debugGuard("patched pg's `%s`", prototype.constructor.name);
  return prototype as Prototype;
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
