/** The statements of a protected route's handler, which need not wait for them before it responds. */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { PoolClient } from "pg";
import { overlay } from "./pool.js";
import { type Send, textOf, withConventions } from "./queries.js";
import type { Session } from "./session.js";
import { controlOf } from "./statements.js";

export class Join {
  /** The last statement. Each waits for the one before, so that a failure undoes only its own. */
  #last: Promise<unknown> = Promise.resolve();

  constructor(private readonly session: Session) {}

  /** Runs the handler, and the statements that it has started without waiting for them. */
  async run<T>(handler: () => Promise<T>): Promise<T> {
    try {
      return await handler();
    } finally {
      for (let last; last !== this.#last; await nextTurn()) await (last = this.#last);
    }
  }

  client(): PoolClient {
    const client = this.session.client();
    return overlay(client, {
      query: (...parameters: unknown[]) => this.#enqueue(client, parameters),
      release: () => void (this.#last = this.#last.then(() => client.release())),
    });
  }

  #enqueue(client: PoolClient, parameters: unknown[]): unknown {
    return withConventions(parameters, async (query, values) => {
      const previous = this.#last;
      const { promise, resolve: leaveQueue } = Promise.withResolvers<void>();
      this.#last = promise;
      await previous;
      try {
        const result = (client.query as Send)(query, values);
        // The commit needs the other open transactions to go on.
        if (this.session.hasWaitingCommit && controlOf(textOf(query)) === "commit") leaveQueue();
        return await result;
      } finally {
        leaveQueue();
      }
    });
  }
}
