/** Several statements in one round trip. Their values stay parameters, so that no log or trace shows them. */
import type { ClientBase, Connection } from "pg";

/** A statement and its parameters. A column that the caller reads must have the type `text`. */
export type Step = readonly [sql: string, values?: (string | Buffer)[]];
export type Row = (string | null)[];

/** Runs inside a transaction or begins one, and stops at the first error. */
export class Batch {
  /** False if the last statement has certainly not started. */
  mayHaveEnded = false;

  /** `onStart` is called as soon as the first statement has completed, even if the next one waits for a lock. */
  constructor(
    private readonly steps: Step[],
    private readonly onStart?: () => void,
  ) {}

  /** Returns the rows of all statements. */
  run(db: ClientBase): Promise<Row[]> {
    return isPlainClient(db) ? this.#together(db) : this.#oneByOne(db);
  }

  async #oneByOne(db: ClientBase): Promise<Row[]> {
    const rows: Row[] = [];
    for (const [index, [sql, values]] of this.steps.entries()) {
      this.mayHaveEnded = index === this.steps.length - 1;
      const result = await db.query<Record<string, string | null>>(sql, values);
      rows.push(...result.rows.map((row) => Object.values(row)));
      if (index === 0) this.onStart?.();
    }
    return rows;
  }

  /** Uses the interface that `pg` has for custom queries, such as cursors. */
  #together(db: ClientBase): Promise<Row[]> {
    return new Promise((resolve, reject) => {
      const rows: Row[] = [];
      let completed = 0;
      const query = {
        // Tracing libraries read `text`. They and `query_timeout` wrap `callback`.
        text: this.steps.map(([sql]) => sql).join("; "),
        callback: (error?: Error) => (error ? reject(error) : resolve(rows)),
        submit: (connection: Connection) => this.#send(connection),
        handleDataRow: ({ fields }: { fields: Row }) => rows.push(fields),
        handleCommandComplete: () => completed++ === 0 && this.onStart?.(),
        handleReadyForQuery: () => query.callback(),
        handleError: (error: Error & { routine?: string }) => {
          // Only PostgreSQL's own errors name a routine. That of a pooler does not show how far the server got.
          if (error.routine && completed < this.steps.length - 1) this.mayHaveEnded = false;
          query.callback(error);
        },
      };
      db.query(query);
    });
  }

  #send(connection: Connection): void {
    this.mayHaveEnded = true;
    connection.stream.cork();
    for (const [index, step] of this.steps.entries()) {
      writeStep(connection, step);
      if (index === 0 && this.onStart) connection.flush();
    }
    connection.sync();
    connection.stream.uncork();
  }
}

/** Writes the messages of an unnamed statement, which leaves nothing on a pooler's connection. */
export function writeStep(connection: Connection, [text, values]: Step): void {
  connection.parse({ name: "", text, types: [] }, true);
  connection.bind({ values }, true);
  connection.execute({}, true);
}

/** A wrapped client, the native one and one in pipeline mode may not accept a custom query. */
export function isPlainClient(db: object): boolean {
  const { query, connection, pipeline } = db as {
    query: unknown;
    connection?: Connection;
    pipeline?: boolean;
  };
  const prototype = Object.getPrototypeOf(db) as { query?: unknown } | null;
  const isUnwrapped =
    prototype !== null && Object.hasOwn(prototype, "escapeLiteral") && query === prototype.query;
  return isUnwrapped && !pipeline && typeof connection?.stream?.cork === "function";
}
