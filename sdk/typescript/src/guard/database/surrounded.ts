/**
 * A handler's statement between statements of the guard, in one round trip. The driver's own query object sends it and
 * reads its rows, so its values, types and result are those of any other query.
 */
import type { ClientBase, Connection } from "pg";
import { type Row, isPlainClient, writeStep } from "./batch.js";
import type { Query } from "./queries.js";

type Callback = (error: Error | null, result?: unknown) => void;

interface DriverQuery {
  callback: Callback;
  query_timeout?: number;
  submit(connection: Connection): void;
  prepare(connection: Connection): void;
  handleDataRow(message: { fields: Row }): void;
  handleCommandComplete(message: unknown, connection: Connection): void;
  handleError: (error: Error, connection: Connection) => void;
  handleReadyForQuery(connection: Connection): void;
}

interface DriverClient {
  constructor: { Query?: new (query: Query, values: unknown) => DriverQuery };
  readyForQuery?: boolean;
  binary?: boolean;
}

interface Options {
  name?: string;
  rows?: number;
  portal?: string;
  binary?: boolean;
  values?: unknown;
  query_timeout?: number;
}

/** The connection must be idle, because a timeout can remove a query from its queue, with the guard's statements. */
export function canSurround(db: ClientBase, query: Query, values: unknown): boolean {
  const client = db as unknown as DriverClient;
  const options: Options = typeof query === "string" ? {} : query;
  const isPlainQuery = !(options.name || options.rows || options.portal || options.binary || client.binary);
  const isIdle = client.readyForQuery === true && client.constructor.Query !== undefined;
  return isPlainQuery && isIdle && Array.isArray(values ?? options.values ?? []) && isPlainClient(db);
}

const views = new WeakMap<Connection, Connection>();

/** Returns a view of a connection through which the driver cannot end the round trip. */
function unsynced(connection: Connection): Connection {
  if (!views.has(connection))
    views.set(connection, Object.assign(Object.create(connection) as Connection, { sync() {} }));
  return views.get(connection)!;
}

export class Surrounded {
  /** The rows of the statements that follow the handler's. */
  readonly laterRows: Row[] = [];
  #completed = 0;
  /** The driver's error if it cannot encode a value. The guard's statements run anyway. */
  #encodingError: Error | undefined;

  constructor(
    private readonly before: string[],
    private readonly after: string[],
  ) {}

  /** Whether the statements before the handler's have succeeded. */
  get isReady(): boolean {
    return this.#completed >= this.before.length;
  }

  /** Returns the result of the handler's statement, or the first error of any. */
  async send(db: ClientBase, query: Query, values: unknown): Promise<unknown> {
    const { promise, resolve, reject } = Promise.withResolvers<unknown>();
    const { Query } = (db as unknown as DriverClient).constructor;
    const own = new Query!(query, values);
    own.callback = (error, result) => (error ? reject(error) : resolve(result));
    own.query_timeout = (query as Options).query_timeout;
    this.#extend(own);
    db.query(own);

    try {
      return await promise;
    } catch (error) {
      // As in the driver, the stack should lead to the handler and not to the socket.
      if (error instanceof Error) Error.captureStackTrace(error);
      throw error;
    }
  }

  #extend(query: DriverQuery): void {
    const driver = Object.getPrototypeOf(query) as DriverQuery;
    const isOwnTurn = () => this.#completed === this.before.length && !this.#encodingError;

    query.submit = (connection) => this.#write(query, connection);
    query.handleDataRow = (message) => {
      if (isOwnTurn()) driver.handleDataRow.call(query, message);
      else if (this.isReady) this.laterRows.push(message.fields);
    };
    query.handleCommandComplete = (message, connection) => {
      if (isOwnTurn()) driver.handleCommandComplete.call(query, message, connection);
      this.#completed++;
    };
    query.handleReadyForQuery = (connection) => {
      if (this.#encodingError) query.handleError(this.#encodingError, connection);
      else driver.handleReadyForQuery.call(query, connection);
    };
  }

  #write(query: DriverQuery, connection: Connection): void {
    connection.stream.cork();
    for (const sql of this.before) writeStep(connection, [sql]);

    // The driver would report a value that it cannot encode before the round trip has ended.
    const { handleError } = query;
    query.handleError = (error) => (this.#encodingError = error);
    query.prepare(unsynced(connection));
    query.handleError = handleError;

    for (const sql of this.after) writeStep(connection, [sql]);
    connection.sync();
    connection.stream.uncork();
  }
}
