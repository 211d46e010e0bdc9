/** The check that a redirected statement means the same on the guard's connection as on the application's own. */
import type { QueryResult } from "pg";
import { debugGuard } from "../common/diagnostics.js";
import type { Send } from "../database/queries.js";
import type { Session } from "../database/session.js";
import { noteStoredNames, settingNames } from "./setting-names.js";

/** Counts the adoptions of settings. A rollback that undoes one also undoes the count. */
const ADOPTED = "ringfence.adopted";
/** Addresses cannot identify a database, because a pooler or a second host name can lead to the same one. */
const DESCRIBE = `SELECT json_build_object(
  'database', extract(epoch FROM pg_postmaster_start_time()) || '/' || current_database(),
  'role', current_user,
  'inTransaction', now() <> statement_timestamp(),
  'adopted', current_setting('${ADOPTED}', true),
  'settings', json_object_agg(name, nullif(current_setting(name, true), '')))::text AS facts`;
const SET = "SELECT set_config(key, value, $2) FROM json_each_text($1)";

type Settings = Record<string, string | null>;

interface Facts {
  database: string;
  role: string;
  inTransaction: boolean;
  adopted: string | null;
  settings: Settings;
}

/** The connections that one handler uses beside the guard's. */
export class Connections {
  readonly #facts = new Map<object, Facts>();
  readonly #send: Send;
  #guard: Facts | undefined;
  /** The settings of the guard's connection before the first adoption, and those that have changed since. */
  #original: Settings = {};
  readonly #changed = new Set<string>();
  /** The connections whose settings the transaction has had, in order. */
  readonly #adoptions: Facts[] = [];
  #mayBeUndone = false;

  constructor(
    private readonly session: Session,
    private readonly pool: object,
  ) {
    this.#send = (sql, values) => session.send(sql as string, [values]);
  }

  /** Returns whether a client is connected to the guard's database. Fails the write if the client cannot join it. */
  async canJoin(client: object, send: Send): Promise<boolean> {
    const guard = (this.#guard ??= await this.#describeGuard());
    const facts = this.#facts.get(client) ?? (await this.#describeClient(send));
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
    const next = this.#facts.get(client) ?? this.#guard;
    const previous = this.#adoptions.at(-1)!;
    if (next === previous && !this.#mayBeUndone) return;

    // The previous client's statements may have changed its settings, and it needs them again at its next turn.
    const { adopted, settings } = await this.#describeTransaction();
    if (this.#adoptions[Number(adopted)] === previous) previous.settings = settings;

    const names = Object.keys(settings).filter((name) => settings[name] !== (next.settings[name] ?? null));
    debugGuard("the guard's transaction adopts a client's settings: %j", names);
    const values = Object.fromEntries(names.map((name) => [name, next.settings[name] ?? ""]));
    await this.#send(SET, [{ ...values, [ADOPTED]: this.#adoptions.length }, true]);
    this.#adoptions.push(next);
    this.#mayBeUndone = false;
  }

  /** A rollback to a savepoint can undo adopted settings. */
  noteRollback(): void {
    this.#mayBeUndone = true;
  }

  /** A client's `set_config` for its session would otherwise stay on the guard's connection after the commit. */
  async restoreSettings(): Promise<void> {
    // The original settings of a prepared transaction are this request's own, and must not outlast it.
    if (this.#adoptions.length < 2 || this.session.isPrepared) return;
    const { settings } = await this.#describeTransaction();
    if (this.#changed.size === 0) return;

    const changedOf = (all: Settings) =>
      Object.fromEntries([...this.#changed].map((name) => [name, all[name] ?? null]));
    await this.#send(SET, [changedOf(this.#original), false]);
    // The guard's last checks and deferred triggers still belong to this request.
    await this.#send(SET, [changedOf(settings), true]);
  }

  async #describeGuard(): Promise<Facts> {
    await noteStoredNames(this.pool, this.#send);
    const facts = await describe(this.#send);
    this.#original = facts.settings;
    this.#adoptions.push(facts);
    return facts;
  }

  async #describeClient(send: Send): Promise<Facts> {
    const facts = await describe(send);
    // Unless this request has set them, the guard's values are left over from another one.
    if (this.session.isPrepared) {
      for (const [name, value] of Object.entries(this.#original)) facts.settings[name] ??= value;
    }
    return facts;
  }

  async #describeTransaction(): Promise<Facts> {
    const facts = await describe(this.#send);
    for (const [name, value] of Object.entries(facts.settings)) {
      if (value !== (this.#original[name] ?? null)) this.#changed.add(name);
    }
    return facts;
  }
}

async function describe(send: Send): Promise<Facts> {
  // With a parameter, the two timestamps would differ outside a transaction too. The names need no quoting.
  const sql = `${DESCRIBE} FROM unnest('{${settingNames().join()}}'::text[]) AS name`;
  const { rows } = (await send(sql)) as QueryResult<{ facts: string }>;
  return JSON.parse(rows[0]!.facts) as Facts;
}
