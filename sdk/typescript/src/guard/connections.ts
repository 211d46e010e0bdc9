/** The check that a statement means the same on the guard's connection as on the application's own. */
import type { QueryResult } from "pg";
import type { Send } from "./driver.js";
import type { Session } from "./session.js";

/** Addresses cannot identify a database, because a pooler or a second host name can lead to the same one. */
const DESCRIBE = `SELECT json_build_object(
  'database', extract(epoch FROM pg_postmaster_start_time()) || '/' || current_database(),
  'role', current_user,
  'inTransaction', now() <> statement_timestamp(),
  'settings', ARRAY[current_setting('search_path'), current_setting('TimeZone')])::text AS facts`;
const ADOPT = "SELECT set_config('search_path', $1, true), set_config('TimeZone', $2, true)";

interface Facts {
  database: string;
  role: string;
  inTransaction: boolean;
  settings: string[];
}

/** The connections that one handler uses beside the guard's. */
export class Connections {
  readonly #facts = new Map<object, Facts>();
  readonly #send: Send;
  #guard: Facts | undefined;
  #settings: string[] | undefined;

  constructor(private readonly session: Session) {
    this.#send = (sql, values) => session.send(sql as string, [values]);
  }

  /** Returns whether a client is connected to the guard's database. Fails the write if the client cannot join it. */
  async canJoin(client: object, send: Send): Promise<boolean> {
    const guard = (this.#guard ??= await describe(this.#send));
    const facts = this.#facts.get(client) ?? (await describe(send));
    this.#facts.set(client, facts);
    if (facts.database !== guard.database) return false;

    if (facts.role !== guard.role) {
      throw this.session.fail(
        `the handler connects as the role ${facts.role}, but the guard as ${guard.role}; give both the same role`,
      );
    }
    if (facts.inTransaction) {
      throw this.session.fail(
        "the handler uses a transaction that began before it; pass that one in the route's `transaction`",
      );
    }
    return true;
  }

  /** Gives the transaction the settings of a client that can join it, or else the guard's own. */
  async adoptSettings(client: object): Promise<void> {
    if (!this.#guard) return;
    const { settings } = this.#facts.get(client) ?? this.#guard;
    if (String(settings) === String(this.#settings ?? this.#guard.settings)) return;
    await this.#send(ADOPT, settings);
    this.#settings = settings;
  }

  /** Call it after both a client and the transaction have changed their settings in the same way. */
  async refresh(client: object, send: Send): Promise<void> {
    const { settings } = await describe(send);
    this.#settings = this.#facts.get(client)!.settings = settings;
  }

  /** A rollback to a savepoint can undo adopted settings. */
  noteRollback(): void {
    this.#settings &&= [];
  }
}

async function describe(send: Send): Promise<Facts> {
  const { rows } = (await send(DESCRIBE)) as QueryResult<{ facts: string }>;
  return JSON.parse(rows[0]!.facts) as Facts;
}
