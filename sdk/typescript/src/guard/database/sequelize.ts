/**
 * Sequelize 6 on the guard's connection. It accepts no pool, so a handler gets a view of the instance with another
 * connection manager. Models belong to the instance itself, and reach the view's connection through a transaction.
 */
import type { Pool, PoolClient } from "pg";
import type { Send } from "./queries.js";
import type { Binding } from "./request-databases.js";
import { type Library, checkEqualSaves } from "./sequelize-saves.js";
import type { SessionClient } from "./session.js";

type Hook = (transaction: Transaction) => unknown;
type Work = (transaction: Transaction) => unknown;

interface Sequelize {
  Sequelize: Library & { version: string };
  connectionManager: Manager;
  query(sql: string, options: object): Promise<{ zone: string }>;
  transaction(options?: { transaction?: Transaction }, work?: Work): Promise<unknown>;
}

interface Manager {
  getTypeParser: Send;
  getConnection(options: unknown): Promise<object>;
  releaseConnection(connection: object): unknown;
  destroyConnection?(connection: object): unknown;
}

interface Transaction {
  connection: object;
  commit(): Promise<void>;
  afterCommit(hook: Hook): unknown;
}

const HAS_ENDED = "the transaction has ended; begin a new one";

const zones = new WeakMap<Sequelize, string>();

export function isSequelize(db: object): boolean {
  if (!("connectionManager" in db && "Sequelize" in db)) return false;
  const { version } = (db as Sequelize).Sequelize;
  if (version.startsWith("6.")) return true;
  throw new TypeError(`\`guard.db\` got Sequelize ${version}; use version 6`);
}

/** Returns a view whose `query` and `transaction` use `pool`. */
export function sequelizeOn(usual: object, pool: Pool, binding: Binding): object {
  const sequelize = usual as Sequelize;
  const manager = sequelize.connectionManager;
  const view = Object.create(sequelize) as Sequelize;
  checkEqualSaves(sequelize.Sequelize, (connection) => connection instanceof Connection);

  const release = (connection: object) =>
    connection instanceof Connection ? connection.release() : manager.releaseConnection(connection);
  view.connectionManager = Object.assign(Object.create(manager) as Manager, {
    // A task that outlives a committed handler is a writer like any other.
    getConnection: (options: unknown) =>
      binding.state === "committed" ? manager.getConnection(options) : Connection.open(sequelize, pool),
    releaseConnection: release,
    destroyConnection: (connection: object) =>
      connection instanceof Connection ? connection.release() : manager.destroyConnection?.(connection),
  });

  view.transaction = async (...parameters: unknown[]) => {
    const [options, work] = (
      typeof parameters[0] === "function" ? [undefined, ...parameters] : parameters
    ) as [Parameters<Sequelize["transaction"]>[0], Work?];
    // A nested transaction is a savepoint of Sequelize's own.
    const own = (transaction: Transaction) =>
      options?.transaction ? transaction : adopt(transaction, binding);
    if (work) return sequelize.transaction.call(view, options, (transaction) => work(own(transaction)));
    return own((await sequelize.transaction.call(view, options)) as Transaction);
  };
  return view;
}

/** Sequelize runs its hooks even after a failed commit, such as that of a dry run, and after one that is a savepoint. */
function adopt(transaction: Transaction, binding: Binding): Transaction {
  const { connection } = transaction;
  if (!(connection instanceof Connection)) return transaction;

  const [commit, afterCommit] = [
    transaction.commit.bind(transaction),
    transaction.afterCommit.bind(transaction),
  ];
  transaction.commit = () => connection.commit().then(commit);
  transaction.afterCommit = (hook) =>
    afterCommit(() => binding.afterCommit(() => hook.call(transaction, transaction)));
  return transaction;
}

/** A client of the guard, with the settings and parsers of Sequelize's own connections. */
class Connection {
  #hasEnded = false;
  #isReleased = false;

  private constructor(
    private readonly client: PoolClient,
    private readonly types: object,
  ) {}

  static async open(sequelize: Sequelize, pool: Pool): Promise<Connection> {
    // Sequelize also learns the database's types on its first connection.
    if (!zones.has(sequelize)) {
      const options = { plain: true, transaction: null, logging: false };
      zones.set(
        sequelize,
        (await sequelize.query("SELECT current_setting('TimeZone') AS zone", options)).zone,
      );
    }
    const client = await pool.connect();
    const zone = client.escapeLiteral(zones.get(sequelize)!);
    await client
      .query(`SET LOCAL standard_conforming_strings = on; SET LOCAL TimeZone = ${zone}`)
      .catch((error) => {
        client.release();
        throw error;
      });

    const manager = sequelize.connectionManager;
    return new Connection(client, { getTypeParser: manager.getTypeParser.bind(manager) });
  }

  query(text: string, ...rest: unknown[]): unknown {
    if (!this.#hasEnded) return (this.client.query as Send)({ text, types: this.types }, ...rest);
    // Sequelize sends its own COMMIT after ours, or a ROLLBACK if that has failed.
    const error = /^(COMMIT|ROLLBACK);$/.test(text) ? null : new Error(HAS_ENDED);
    return process.nextTick(rest.at(-1) as Send, error, { rows: [] });
  }

  /** A task that outlives its handler has a client without that method. */
  async checksRows(table: string): Promise<boolean> {
    if (this.#hasEnded) throw new Error(HAS_ENDED);
    return (this.client as Partial<SessionClient>).checksRows?.(table) ?? false;
  }

  async commit(): Promise<void> {
    if (this.#hasEnded) throw new Error(HAS_ENDED);
    try {
      await this.client.query("COMMIT");
    } finally {
      this.#hasEnded = true;
      this.release();
    }
  }

  release(): void {
    if (!this.#isReleased) this.client.release();
    this.#isReleased = true;
  }
}
