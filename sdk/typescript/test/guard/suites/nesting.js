// Transactions inside a handler, through `write.db` and `guard.db`.
import assert from "node:assert/strict";
import { before, test } from "node:test";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { controlOf } from "../../../dist/guard/database/statements.js";
import { postgres } from "../support/postgres.js";
import { CREATE, newKey, saveThen, serve } from "../support/service.js";

const ignore = () => {};
const fail = () => Promise.reject(new Error("no"));

/** Runs `step` after the write. `add(db, value)` inserts a child row, and `children()` lists the committed ones. */
async function withChildren(t, step, route) {
  const handler = saveThen(
    async (write, _id, req) => void (await step(write, { ...helpers, pool: guard.db(req, postgres.pool) })),
  );
  const service = await serve(t, { handler, route });
  const { id, guard } = service;
  const add = (db, value) => db.execute(sql`INSERT INTO items VALUES (gen_random_uuid(), 1, ${value})`);
  const helpers = { add: (db, value) => add(db, id + value) };
  const children = async () => {
    const { rows } = await postgres.pool.query(
      "SELECT value FROM items WHERE starts_with(value, $1) ORDER BY 1",
      [id],
    );
    return rows.map((row) => row.value.slice(id.length));
  };
  return { ...service, children };
}

export default function nesting() {
  before(() => postgres.pool.query("CREATE ROLE customer; GRANT ALL ON items TO customer"));

  for (const [name, connect] of [
    ["write.db", (write) => drizzle(write.db)],
    ["guard.db", (_, pool) => drizzle(pool)],
  ]) {
    test(`a Drizzle transaction on ${name} commits or rolls back by itself`, async (t) => {
      const { children, result } = await withChildren(t, async (write, { add, pool }) => {
        const db = connect(write, pool);
        await db.transaction((tx) => add(tx, "undone").then(fail)).catch(ignore);
        await db
          .transaction((tx) => add(tx, "aborted").then(() => tx.execute("SELECT 1 / 0").catch(ignore)))
          .catch(ignore);
        await db.transaction(async (tx) => {
          await tx.transaction((inner) => add(inner, "inner").then(fail)).catch(ignore);
          await add(tx, "kept");
        });
        await add(db, "later");
      });
      const headers = { ...CREATE, ...newKey() };
      assert.deepEqual([await result(headers), await result(headers)], ["200 created", "200 replayed"]);
      assert.deepEqual(await children(), ["kept", "later"]);
    });

    test(`only \`atomic\` rolls a committed Drizzle transaction on ${name} back with the write`, async (t) => {
      const step = (write, { add, pool }) =>
        connect(write, pool)
          .transaction((tx) => add(tx, "a"))
          .then(fail);
      for (const atomic of [true, false]) {
        const { children, put } = await withChildren(t, step, { atomic });
        assert.deepEqual([(await put(CREATE)).json.detail, await children()], ["no", atomic ? [] : ["a"]]);
      }
    });
  }

  test("transactions that overlap commit together", async (t) => {
    const { children, result } = await withChildren(t, (_, { add, pool }) => {
      const db = drizzle(pool);
      return Promise.all([
        db.transaction((tx) => add(tx, "a")),
        db.transaction((tx) => add(tx, "b")),
        add(db, "c"),
      ]);
    });
    assert.deepEqual([await result(CREATE), await children()], ["200 created", ["a", "b", "c"]]);
  });

  test("a rollback that would undo another client's statement fails the write", async (t) => {
    const { children, put } = await withChildren(t, (_, { add, pool }) => {
      const db = drizzle(pool);
      return db.transaction(() => add(db, "beside").then(fail)).catch(ignore);
    });
    assert.match((await put(CREATE)).json.detail, /cannot be rolled back separately/);
    assert.deepEqual(await children(), []);
  });

  test("`guard.db` stays in the transaction across callbacks, and cannot be copied", async (t) => {
    const ID = "SELECT txid_current() AS id";
    const ids = new Set();
    const { result } = await withChildren(t, async (write, { pool }) => {
      assert.throws(() => new pg.Pool(pool), /npm dedupe/);
      ids.add((await write.db.query(ID)).rows[0].id);
      await new Promise((resolve) =>
        pool.connect((_, client, release) =>
          client.query(ID, (_, { rows }) => {
            ids.add(rows[0].id);
            release();
            pool.query(ID, [], (_, { rows }) => resolve(ids.add(rows[0].id)));
          }),
        ),
      );
      write.db.release();
    });
    assert.deepEqual([await result(CREATE), ids.size], ["200 created", 1]);
  });

  test("a query object cannot end the transaction", async (t) => {
    const { put, row } = await withChildren(t, (write) => write.db.query(new pg.Query("ROLLBACK")));
    assert.match((await put(CREATE)).json.detail, /as a savepoint/);
    assert.equal(await row(), undefined);
  });

  test("transaction control is found in any spelling, and only outside quotes and comments", () => {
    for (const [text, expected] of [
      ["start transaction isolation level read committed, read write;", "begin"],
      ["/* a /* b */ ; */ End -- c", "commit"],
      [";ABORT work", "rollback"],
      ["ROLLBACK TO SAVEPOINT a; RELEASE a", "undo"],
      ["COMMIT AND CHAIN", "unsupported"],
      ["PREPARE TRANSACTION 'a'", "unsupported"],
      ['RELEASE "ringfence_write"', "unsupported"],
      ["SELECT '\\'; COMMIT", "unsupported"],
      ["SELECT date'\\', a$b$; COMMIT; SELECT $b$", "unsupported"],
      ["SELECT e'\\'; COMMIT', '''; END', \"; END\", $1 -- ; END", undefined],
      ["SELECT e'a' -- b\n '\\''; ROLLBACK", "unsupported"],
      ["DO $a$ BEGIN PERFORM $$;$$; END $a$", undefined],
      ["SELECT CASE WHEN true THEN 1 END", undefined],
    ]) {
      assert.equal(controlOf(text), expected, text);
    }
  });

  for (const atomic of [true, false])
    test(`a local role ends with its transaction, and never applies to the guard, with atomic: ${atomic}`, async (t) => {
      const roles = [];
      const note = async (db) =>
        roles.push((await db.execute("SELECT current_setting('role') AS role")).rows[0].role);
      const { children, result } = await withChildren(
        t,
        async (_, { add, pool }) => {
          const db = drizzle(pool);
          await db.transaction(async (tx) => {
            await tx.execute("SET LOCAL ROLE customer");
            await add(tx, "a");
            await note(tx);
          });
          await note(db);
          await db.execute("SELECT set_config('role', 'customer', true)");
          await db.transaction((tx) => add(tx, "b"));
          await note(db);
        },
        { atomic },
      );
      const headers = { ...CREATE, ...newKey() };
      assert.deepEqual([await result(headers), await result(headers)], ["200 created", "200 replayed"]);
      assert.deepEqual(
        [roles, await children()],
        [
          ["customer", "none", atomic ? "customer" : "none"],
          ["a", "b"],
        ],
      );
    });
}
