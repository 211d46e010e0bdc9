/** The database of a task that has outlived its handler, and may only read. PostgreSQL decides what a write is. */
import type { ClientBase, Pool, PoolClient, QueryResult } from "pg";
import { overlay } from "./pool.js";
import { type Query, type Send, textOf, withConventions } from "./queries.js";
import { asLocalSettings, controlOf, isSettingCall } from "./statements.js";

const IN_TRANSACTION = "SELECT WHERE now() <> statement_timestamp()";
/** After its first query, a transaction can no longer be made writable. */
const BEGIN = "BEGIN READ ONLY; SELECT";
const READ_ONLY_VIOLATION = "25006";

/** The statements of one connection. Each runs in a read-only transaction, which is then rolled back. */
class ReadOnlyConnection {
  /** Whether the task has begun a transaction of its own. */
  isOpen = false;
  #last: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly send: Send,
    /** The message for a statement that is not a read. */
    private readonly refusal: string,
    private readonly prepare?: () => unknown,
  ) {}

  readonly query: Send = (...parameters) =>
    withConventions(parameters, (...call) => {
      const result = this.#last.then(() => this.#execute(...call));
      this.#last = result.catch(ignore);
      return result;
    });

  /** Resolves when the statements so far have ended. */
  drained(): Promise<unknown> {
    return this.#last;
  }

  async #execute(query: Query, values: unknown): Promise<unknown> {
    const sql = textOf(query);
    const control = controlOf(sql);
    // Any other commit is that of a transaction whose first part was rolled back with the write.
    if (control === "unsupported" || (control === "commit" && !this.isOpen)) throw new Error(this.refusal);
    if (control === "commit" || control === "rollback") return this.#end();
    if (this.isOpen || asLocalSettings(sql) || isSettingCall(sql)) return this.#read(query, values);

    const begun = await this.#begin();
    if (control === "begin") return begun;
    try {
      return await this.#read(query, values);
    } finally {
      await this.#end();
    }
  }

  async #begin(): Promise<unknown> {
    // A transaction that the task has not begun may hold another request's changes.
    const { rowCount } = (await this.send(IN_TRANSACTION)) as QueryResult;
    if (rowCount) throw new Error(this.refusal);

    this.isOpen = true;
    try {
      const [begun] = (await this.send(BEGIN)) as QueryResult[];
      await this.prepare?.();
      return begun;
    } catch (error) {
      await this.#end();
      throw error;
    }
  }

  async #read(query: Query, values: unknown): Promise<unknown> {
    try {
      return await this.send(query, values);
    } catch (cause) {
      const isWrite = (cause as { code?: string }).code === READ_ONLY_VIOLATION;
      throw isWrite ? new Error(this.refusal, { cause }) : cause;
    }
  }

  /** A commit would deliver a `NOTIFY`, which a read-only transaction permits. */
  async #end(): Promise<unknown> {
    const result: unknown = await this.send("ROLLBACK");
    this.isOpen = false;
    return result;
  }
}

export type Prepare = (db: ClientBase) => unknown;

export function readOnlyClient(client: ClientBase, refusal: string): ClientBase {
  return overlay(client, { query: new ReadOnlyConnection(client.query.bind(client), refusal).query });
}

/** Has only the forms of `connect` and `query` that return a promise. */
export function readOnlyPool(pool: Pool, refusal: string, prepare?: Prepare): Pool {
  async function connect(): Promise<PoolClient> {
    const client = await pool.connect();
    const connection = new ReadOnlyConnection(client.query.bind(client), refusal, () => prepare?.(client));
    // The pool does not listen to a client that is checked out, and an unhandled event ends the process.
    client.on("error", ignore);

    const release = async (error?: Error) => {
      await connection.drained();
      client.off("error", ignore);
      // The pool must not get a connection that is still in a transaction.
      client.release(error ?? connection.isOpen);
    };
    return overlay(client, { query: connection.query, release });
  }

  const query: Send = async (...call) => {
    const client = await connect();
    try {
      return await (client.query as Send)(...call);
    } finally {
      client.release();
    }
  };
  return overlay(pool, { connect, query });
}

function ignore(): void {}
