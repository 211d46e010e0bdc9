/** Views of a pool or a client, which a handler gets in place of the real one. */
import type { Client, ClientBase, Pool } from "pg";

/** Returns a view of an object in which some members are replaced. */
export function overlay<T extends object>(target: T, members: object, traps?: ProxyHandler<T>): T {
  return new Proxy(target, {
    ...traps,
    get: (_, name): unknown => Reflect.get(Object.hasOwn(members, name) ? members : target, name),
  });
}

/**
 * Returns a view of a client's `connection` whose socket cannot be destroyed. Prisma 8 does that to discard a client
 * after one of the guard's errors, but the guard or a later request still uses the connection.
 */
export function sharedConnection(client: ClientBase): object | undefined {
  // The native client has none.
  const { connection } = client as Partial<Client>;
  if (!connection?.stream) return connection;
  const stream: object = overlay(connection.stream, { destroy: () => stream });
  return overlay(connection, { stream });
}

export function poolView(pool: Pool, members: object): Pool {
  return overlay(pool, members, {
    // A library that has its own copy of `pg` takes the pool for settings, and would connect by itself.
    ownKeys: () => {
      throw new TypeError(
        "the pool from `guard.db` was copied instead of used as a pool, so its statements would " +
          "not be guarded; check with `npm ls pg` that only one version is installed, and run `npm dedupe`",
      );
    },
  });
}
