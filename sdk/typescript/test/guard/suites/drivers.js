// The ways in which `pg` sends a statement, and what a handler's ORM leaves on a connection that requests share.
import assert from "node:assert/strict";
import { once } from "node:events";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import pg from "pg";
import copy from "pg-copy-streams";
import Cursor from "pg-cursor";
import QueryStream from "pg-query-stream";
import { notesPool, serveHandler, withClient } from "../support/notes.js";
import { postgres } from "../support/postgres.js";

const OUTSIDE = /outside a guarded write/;
const newPool = async () => postgres.connect({ ...(await notesPool()).options, max: 1 });

/** Each sends the query `text`, or inserts the note's ID into `table`. */
const WAYS = {
  "a callback": (client, { text }) =>
    new Promise((resolve, reject) => client.query(text, (error) => (error ? reject(error) : resolve()))),
  "a callback in the configuration": (client, { text }) =>
    new Promise((resolve, reject) =>
      client.query({ text, callback: (error) => (error ? reject(error) : resolve()) }),
    ),
  "a named query object": (client, { text, table }) =>
    once(client.query(new pg.Query({ name: table, text })), "end"),
  "a cursor": (client, { text }) => client.query(new Cursor(text)).read(10),
  "a stream": (client, { text }) => client.query(new QueryStream(text)).toArray(),
  "COPY TO": (client, { text }) => client.query(copy.to(`COPY (${text}) TO STDOUT`)).toArray(),
  "COPY FROM": (client, { table, id }) =>
    pipeline(Readable.from([`${id}\n`]), client.query(copy.from(`COPY ${table} (note) FROM STDIN`))),
};

export default function drivers() {
  test("every query object and calling convention tags an agent's statement", async (t) => {
    const pool = await newPool();
    await pool.query("CREATE TABLE views (note text)");
    function work(_db, id, { way, table }) {
      const text = `INSERT INTO ${table} (note) VALUES ('${id}') RETURNING note`;
      return withClient(pool, async (client) => void (await WAYS[way](client, { text, table, id })));
    }
    const { edit, id, sql } = await serveHandler(t, work);

    for (const way of Object.keys(WAYS)) {
      assert.match((await edit("agent", { way, table: "comments" })).json.detail, OUTSIDE, way);
      assert.equal((await edit("person", { way, table: "comments" })).result, "200 plain", way);
      await pool.query("TRUNCATE views");
      await edit("agent", { way, table: "views" });
      assert.equal((await pool.query("TABLE views")).rowCount, 1, way);
    }
    assert.equal((await sql("SELECT FROM comments WHERE note = $1", id)).rowCount, Object.keys(WAYS).length);
  });

  // Prisma 8 numbers the statements of each client from 1, and listens to every connection that it has not seen.
  test("the clients of two writes share no prepared statement and leave no listener", async (t) => {
    const pool = await newPool();
    const countListeners = () => withClient(pool, (client) => client.listenerCount("notice"));
    const select = (db, text) =>
      withClient(db, async (client) => {
        client.on("notice", () => {}).once("notice", () => {});
        const [result] = await once(client.query(new pg.Query({ name: "first", text })), "end");
        const { rows } = await client.query({ name: "first" });
        return [...result.rows, ...rows].map(({ value }) => value);
      });

    let handle;
    async function work(db, _id, { text }) {
      handle = db;
      (await db.connect()).on("notice", () => {});
      return select(db, text);
    }
    const { edit } = await serveHandler(t, work, { pool, open: (db) => Object.create(db) });
    await pool.query({ name: "first", text: "SELECT 'a person' AS value" });

    for (const value of [1, 2]) {
      assert.deepEqual((await edit("agent", { text: `SELECT ${value} AS value` })).json, [value, value]);
      // A task can use the same client after the commit.
      assert.deepEqual(await select(handle, "SELECT 3 AS value"), [3, 3]);
      assert.equal((await handle.query({ name: "first", text: "SELECT 4 AS value" })).rows[0].value, 4);
      assert.equal(await countListeners(), 0);
    }

    // A statement that stayed prepared would fail from now on, because the type of its result changes.
    await pool.query("CREATE TABLE sizes AS SELECT 1 AS value");
    assert.deepEqual((await edit("agent", { text: "TABLE sizes" })).json, [1, 1]);
    await pool.query("ALTER TABLE sizes ALTER value TYPE text");
    assert.deepEqual((await edit("agent", { text: "TABLE sizes" })).json, ["1", "1"]);
  });
}
