/** The statements of a protected route's handler, which need not wait for them before it responds. */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { PoolClient } from "pg";
import { overlay } from "./pool.js";
import { type Query, type Send, withConventions } from "./queries.js";
import type { Session } from "./session.js";

type Execute = (query: Query, values: unknown, leaveQueue: () => void) => Promise<unknown>;

export class Join {
  protected hasEnded = false;
  /** The last statement. Each waits for the one before, so that no check of a connection changes their order. */
  #last: Promise<unknown> = Promise.resolve();

  constructor(protected readonly session: Session) {}

  /** Runs the handler, and the statements that it has started without waiting for them. */
  async run<T>(handler: () => Promise<T>): Promise<T> {
    try {
      return await handler();
    } finally {
      for (let last; last !== this.#last; await nextTurn()) await (last = this.#last);
      this.hasEnded = true;
    }
  }

  client(): PoolClient {
    const client = this.session.client();
    return overlay(client, {
      query: (...parameters: unknown[]) =>
        this.enqueue(parameters, (query, values) => this.forward(client, query, values)),
      release: () => void (this.#last = this.#last.then(() => client.release())),
    });
  }

  protected enqueue(parameters: unknown[], execute: Execute): unknown {
    return withConventions(parameters, (query, values) => {
      const previous = this.#last;
      let leaveQueue!: () => void;
      this.#last = new Promise<void>((resolve) => (leaveQueue = resolve));
      return previous.then(() => execute(query, values, leaveQueue)).finally(leaveQueue);
    });
  }

  protected forward(client: PoolClient, query: Query, values: unknown): Promise<unknown> {
    return Promise.resolve((client.query as Send)(query, values));
  }
}
