// The parts of the notes service that do not depend on its framework. See tests/e2e/guard/conformance/README.md.
import { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { Guard, Rejection, migrate, versionHeaders } from "ringfence/guard";

export const TABLES = `
  CREATE TABLE IF NOT EXISTS notes (id text PRIMARY KEY, version integer NOT NULL, text text NOT NULL);
  CREATE TABLE IF NOT EXISTS edits (id serial PRIMARY KEY, note text NOT NULL);
  CREATE TABLE IF NOT EXISTS links (note text REFERENCES notes DEFERRABLE INITIALLY DEFERRED)`;
const CHARGES = "CREATE TABLE IF NOT EXISTS charges (id serial, note text, key text, reference text)";
const READ = `SELECT version, text, (SELECT count(*) FROM edits WHERE note = $1)::integer AS edits
  FROM (SELECT) AS one LEFT JOIN notes ON id = $1`;
const SAVE = "INSERT INTO notes VALUES ($1, $2, $3) ON CONFLICT (id) DO UPDATE SET version = $2, text = $3";

export const PORT = Number(process.env.PORT);
export const EDIT = { resource: "note/{id}", action: "edit", commandHeaders: ["X-Mode"] };
export const FORM = { ...EDIT, form: true };

export async function connect({ Pool } = pg) {
  const { DATABASE_URL, PROVIDER_URL = DATABASE_URL, RESEED_GRANT, JWKS } = process.env;
  const open = (connectionString) => new Pool({ connectionString }).on("error", console.error);
  const [pool, provider] = [open(DATABASE_URL), open(PROVIDER_URL)];
  await provider.query(CHARGES);
  await pool.query(TABLES);
  await migrate(pool);
  const guard = await Guard.connect({ pool, jwks: JWKS && JSON.parse(JWKS) });
  if (RESEED_GRANT) await guard.reseed(RESEED_GRANT);
  return { guard, pool, notes: new Notes(pool, provider) };
}

/** Storage with plain SQL. Each query builder has an object with the same methods. */
export function sqlStore(db) {
  return {
    version: async (id) => (await db.query("SELECT version FROM notes WHERE id = $1", [id])).rows[0]?.version,
    save: (id, version, text) => db.query(SAVE, [id, version, text]),
    append: (id) => db.query("INSERT INTO edits (note) VALUES ($1)", [id]),
    execute: (text) => db.query(text),
    async transaction(work) {
      await db.query("BEGIN");
      try {
        await work(this);
        await db.query("COMMIT");
      } catch (error) {
        await db.query("ROLLBACK");
        throw error;
      }
    },
  };
}

/** `respond(status, body)` sends a response in the framework's own way. */
export async function edit(write, store, id, { text, fault }, respond) {
  if (typeof text !== "string") throw new Rejection("invalid_field", "`text` must be a string");
  const current = await store.version(id);
  write.checkVersion(current);
  const version = write.nextVersion(current);
  await store.append(id);
  await store.save(id, version, text);
  const headers = { location: `/v1/notes/${id}`, "content-type": "application/json" };
  const result = { status: current ? 200 : 201, body: { text }, headers, version };

  if (fault === "status") return respond(409, { error: "no" });
  if (fault === "stream") return { ...result, body: Readable.from(['{"text":', JSON.stringify(text), "}"]) };
  await FAULTS[fault]?.(store, id, respond);
  return result;
}

const ignore = () => {};
const fail = () => Promise.reject(new Error("injected fault"));
const FAULTS = {
  reject: () => Promise.reject(new Rejection("invariant_violated", "injected fault")),
  raise: fail,
  commit: (store) => store.execute("COMMIT").then(fail),
  async rollback(store, id) {
    await store.execute("ROLLBACK").catch(ignore);
    await store.append(id);
  },
  async nested(store, id) {
    await store.transaction((inner) => inner.append(id).then(fail)).catch(ignore);
    await store.append(id);
  },
  swallow: (store) => store.execute("SELECT 1 / 0").catch(ignore),
  deferred: (store) => store.execute("INSERT INTO links VALUES ('/missing')"),
  respond: (_store, _id, respond) => (respond(200, {}), fail()),
};

/** The reads, and a provider that commits by itself and does not deduplicate. */
class Notes {
  constructor(pool, provider) {
    this.pool = pool;
    this.provider = provider;
  }

  async read(id) {
    const [{ version, text, edits }] = (await this.pool.query(READ, [id])).rows;
    const status = version || edits ? 200 : 404;
    return { status, headers: version ? versionHeaders(version) : {}, body: { text, edits } };
  }

  async charges(id) {
    const { rows } = await this.provider.query("SELECT reference FROM charges WHERE note = $1 ORDER BY id", [
      id,
    ]);
    return { charges: rows.map((row) => row.reference) };
  }

  chargeOptions = {
    resource: "note/{id}",
    action: "charge",
    deadlineMs: 2000,
    lookUp: async (claim) => {
      const { rows } = await this.provider.query("SELECT reference FROM charges WHERE key = $1", [
        claim.stableKey,
      ]);
      return rows[0] && { status: 201, body: rows[0] };
    },
  };

  charge = async (claim, { reference }) => {
    const values = [claim.resource.split("/")[1], claim.stableKey, reference];
    await this.provider.query("INSERT INTO charges (note, key, reference) VALUES ($1, $2, $3)", values);
    await sleep(20);
    return { status: 201, body: { reference } };
  };
}
