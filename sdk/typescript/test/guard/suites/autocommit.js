// Handlers that rely on their statements and transactions being committed, or failing, one by one.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import pg from "pg";
import { until } from "../../support/wait.js";
import { APPEND, UPDATE, notesPool, serveHandler } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { serve } from "../support/service.js";

const DUPLICATE = "INSERT INTO notes VALUES ($1, 'twin')";
const LOCK = "SELECT pg_advisory_lock(7)";
const UNLOCK = "SELECT pg_advisory_unlock(7)";

const codeOf = ({ code }) => code;

async function isFree(pool) {
  const { rows } = await postgres.pool.query(
    `SELECT FROM pg_locks JOIN pg_database ON pg_database.oid = database
      WHERE locktype = 'advisory' AND (classid, objid) = (0, 7) AND datname = $1`,
    [/@\/(\w+)/.exec(pool.options.connectionString)[1]],
  );
  return rows.length === 0;
}

/** Runs a script on one client, and returns whether the lock is free afterwards. */
async function runScript(db, id, script, pool) {
  const client = await db.connect();
  try {
    for (const sql of script) await client.query(sql, sql === APPEND ? [id] : []);
  } finally {
    client.release();
  }
  return isFree(pool);
}

/** Each returns the codes of the errors that it has caught. */
const RECOVERIES = {
  "a duplicate key beside other statements": (db, id) =>
    Promise.all(
      [DUPLICATE, "SELECT $1::text", DUPLICATE].map((sql) => db.query(sql, [id]).then(() => "", codeOf)),
    ),
  "a duplicate key in a query object": async (db, id) => {
    const client = await db.connect();
    const [error] = await once(client.query(new pg.Query(DUPLICATE, [id])), "error");
    client.release();
    return [error.code];
  },
  "the commit of a failed transaction": async (db, id) => {
    const client = await db.connect();
    await client.query("BEGIN");
    await client.query(APPEND, [id]);
    const code = await client.query(DUPLICATE, [id]).catch(codeOf);
    const { command } = await client.query("COMMIT").finally(() => client.release());
    return [code, command];
  },
};

const LOCKED_SCRIPTS = {
  "a commit": [LOCK, "BEGIN", APPEND, "COMMIT", UNLOCK],
  autocommit: [LOCK, APPEND, UNLOCK],
  "a later rollback": [LOCK, APPEND, "BEGIN", UNLOCK, "ROLLBACK"],
  "an unlock in a function": [LOCK, APPEND, "SELECT free_seven()"],
  "a role without access to the guard": [LOCK, APPEND, "SET ROLE pg_monitor", UNLOCK, "RESET ROLE"],
};

export default function autocommit() {
  for (const [name, recover] of Object.entries(RECOVERIES)) {
    test(`${name} undoes the same for a person and an agent`, async (t) => {
      const { edit } = await serveHandler(t, async (db, id) => {
        await db.query(UPDATE, [id, "b"]);
        const codes = await recover(db, id);
        await db.query(APPEND, [id]);
        return codes;
      });
      const [person, agent] = [await edit("person"), await edit("agent")];
      assert.deepEqual([person.outcome, agent.outcome], ["200 plain: b!", "200 created: b!"]);
      assert.deepEqual([agent.json[0], agent.json], ["23505", person.json]);
    });
  }

  test(`an advisory lock lasts until the guard's commit`, async (t) => {
    const pool = await notesPool();
    await pool.query(`CREATE OR REPLACE FUNCTION free_seven() RETURNS boolean LANGUAGE sql AS '${UNLOCK}'`);
    let script;
    const { edit } = await serveHandler(t, async (db, id) => [await runScript(db, id, script, pool)], {
      route: { atomic: true },
    });
    for (const name in LOCKED_SCRIPTS) {
      script = LOCKED_SCRIPTS[name];
      const { result, json } = await edit("agent");
      assert.deepEqual([result, json, await isFree(pool)], ["200 created", [false], true], name);
    }
  });

  test("an error of the guard's schema fails the write, even if the handler catches it", async (t) => {
    const raise = "DO $$ BEGIN RAISE 'cannot check the table' USING ERRCODE = 'RF500'; END $$";
    const { edit } = await serveHandler(t, (db) => db.query(raise).catch(codeOf));
    const { result, json } = await edit("agent");
    assert.deepEqual([result, json.detail], ["500 unhandled", "cannot check the table"]);
  });

  test("an advisory lock lasts until the commit on a route that is not protected", async (t) => {
    const handler = async ({ db }) => {
      await db.query(LOCK).then(() => db.query(UNLOCK));
      return { body: await isFree(postgres.pool) };
    };
    const { put } = await serve(t, { handler, route: { versioned: false } });
    assert.deepEqual([(await put({})).json, await isFree(postgres.pool)], [false, true]);
  });

  test("an advisory lock does not stay on the connection if the guard has stopped its unlock", async (t) => {
    const pool = await notesPool();
    const work = async (db, id) => {
      try {
        await runScript(db, id, [LOCK, "BEGIN", APPEND, "COMMIT AND CHAIN"], pool);
      } finally {
        await db.query(UNLOCK);
      }
    };
    const { edit } = await serveHandler(t, work);
    assert.equal((await edit("agent")).outcome, "500 unhandled: a");
    // The server frees the lock only once it has noticed that the connection is closed.
    await until("the lock is free", () => isFree(pool));
  });
}
