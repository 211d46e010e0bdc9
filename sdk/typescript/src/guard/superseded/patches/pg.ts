/**
 * The interception of `pg`, which only a guard with `redirect` installs. It is at the level of the driver's classes,
 * because ORMs such as Sequelize keep their clients in pools of their own.
 */
import type { ClientBase, Pool, PoolClient } from "pg";
import { debugGuard, warnAboutSetup } from "../../common/diagnostics.js";
import { loadedModules, ownerOf } from "../../common/modules.js";
import { currentInterceptor, withoutInterception } from "../../database/interception.js";
import type { Send } from "../../database/queries.js";
import { inContext } from "../routed-pool.js";
import { noteSettingNames } from "../setting-names.js";

type Method = (this: never, ...parameters: unknown[]) => unknown;
type Prototype = Record<string, Method>;
type Driver = Partial<Record<"Client" | "Pool", { prototype: object }>>;

const REQUIRED_METHODS = { Pool: ["connect", "newClient"], Client: ["connect", "query", "getTypeParser"] };

const patched = new WeakSet<object>();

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
    const client = currentInterceptor()?.connect(pool);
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
    const interceptor = currentInterceptor();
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

/** Completes a call of `pool.connect`, which takes a callback or returns a promise. */
function deliverClient(client: PoolClient, callback: unknown): unknown {
  if (!callback) return Promise.resolve(client);
  return process.nextTick(callback as Send, undefined, client, () => client.release());
}
