/**
 * Keeps a handler from leaving state on a connection, which outlives the ORM client that was created for one write.
 * Such a client takes each view of the connection for a new one.
 */
import type { EventEmitter } from "node:events";
import type { PoolClient } from "pg";
import { overlay } from "./pool.js";
import { type Query, type Send, isSubmittable } from "./queries.js";

type Listener = (...values: unknown[]) => void;

/** The latest text of each name, by connection or pool, because a later call may have only the name. */
const texts = new WeakMap<object, Map<string, string>>();

/**
 * Removes the name of a prepared statement. Prisma 8 numbers them from 1 in each client, so a write would run the
 * statement of an earlier one. A name made from the text would keep failing once a migration has changed a result's type.
 */
export function unnamed(db: object, query: Query): Query {
  if (typeof query === "string" || !query?.name) return query;
  const known = texts.get(db) ?? new Map<string, string>();
  const text = query.text ?? known.get(query.name);
  // The application has prepared this one outside a handler.
  if (!text) return query;
  texts.set(db, known.set(query.name, text));

  const changes = { name: "", text, queryMode: "extended" };
  // The caller listens to a cursor or a stream itself, so it cannot be copied.
  if (isSubmittable(query)) return Object.assign(query, changes);
  // The objects of SQL template libraries have accessors, which a plain copy would lose.
  const members = {
    ...Object.getOwnPropertyDescriptors(query),
    ...Object.getOwnPropertyDescriptors(changes),
  };
  return Object.create(Object.getPrototypeOf(query) as object, members) as Query;
}

/** The listeners that the views of one connection have added to it. */
export class Listeners {
  readonly #added = new Set<{ view: object; event: string; listener: Listener }>();
  #hasEnded = false;

  constructor(private readonly db: EventEmitter) {}

  /** Returns the members of a view that add a listener. `once` calls these too. */
  membersOf(view: object): object {
    const add = (method: "on" | "prependListener", event: string, listener: Listener) => {
      if (this.#hasEnded) return;
      this.db[method](event, listener);
      this.#added.add({ view, event, listener });
    };
    const member = (method: "on" | "prependListener") =>
      function (this: unknown, event: string, listener: Listener) {
        add(method, event, listener);
        return this;
      };
    return { on: member("on"), addListener: member("on"), prependListener: member("prependListener") };
  }

  /** Removes the listeners of one view. */
  release(view: object): void {
    for (const added of this.#added) {
      if (added.view !== view) continue;
      this.db.off(added.event, added.listener);
      this.#added.delete(added);
    }
  }

  /** Removes all listeners, and ignores later ones. */
  end(): void {
    this.#hasEnded = true;
    for (const { view } of this.#added) this.release(view);
  }
}

/** Returns a view of a pool's client that leaves nothing behind when it is released. */
export function withoutLeftovers(client: PoolClient): PoolClient {
  const listeners = new Listeners(client);
  return overlay(client, {
    ...listeners.membersOf(client),
    query: (query: Query, ...rest: unknown[]) => (client.query as Send)(unnamed(client, query), ...rest),
    release: (error?: Error) => {
      listeners.end();
      return client.release(error);
    },
  });
}
