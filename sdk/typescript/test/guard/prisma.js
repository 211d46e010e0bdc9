// tests/e2e/guard/prisma runs this file.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { migrate } from "ringfence/guard";
import { execute, open, pg } from "../../../../tests/e2e/guard/prisma/stack/prisma.js";
import { TABLES } from "../conformance/_notes.js";
import { DELETION, assertDeletesOnceApproved, devicesPool } from "./support/devices.js";
import {
  assertChecksPositions,
  assertStopsAtCommit,
  notesPool,
  serveHandler,
  serveNotes,
} from "./support/notes.js";
import { postgres } from "./support/postgres.js";
import { idOf, serve } from "./support/service.js";

const ignore = () => {};
const fail = () => Promise.reject(new Error("no"));
const notes = (db) => db.orm.public.Note;
const update = (db, id, text = "agent") => notes(db).where({ id }).updateAndCount({ text });
const pools = [];

/** Returns a pool of Prisma's copy of `pg`. */
function poolFor({ options }) {
  pools.push(new pg.Pool({ ...options }).on("error", ignore));
  return pools.at(-1);
}

/** `add(db, name)` inserts a note, and `names()` lists the committed ones. */
async function service(t, step, route) {
  const pool = poolFor(postgres.pool);
  const prisma = open(pool);
  const handler = async (write, _command, req) =>
    (await step(served.guard.db(req, prisma, open), add, write)) ?? {};
  const served = await serve(t, { pool, route: { versioned: false, ...route }, handler });
  const add = (db, name) => notes(db).create({ id: served.id + name, version: 1, text: name });
  const own = notes(prisma).where((note) => note.id.like(`${served.id}%`));
  return { ...served, names: async () => (await own.all()).map((note) => note.text).sort() };
}

describe("Prisma 8", { timeout: 300_000 }, () => {
  before(async () => {
    await postgres.start();
    await migrate(postgres.pool);
    await postgres.pool.query(TABLES);
  });
  after(async () => {
    await Promise.all(pools.map((pool) => pool.end()));
    await postgres.close();
  });

  async function transactions(prisma, add) {
    await prisma.transaction((tx) => add(tx, "undone").then(fail)).catch(ignore);
    await prisma.transaction(async (tx) => {
      await add(tx, "a");
      await tx.transaction((inner) => add(inner, "a")).catch(ignore);
      await add(tx, "b");
    });
    await Promise.all([prisma.transaction((tx) => add(tx, "c")), prisma.transaction((tx) => add(tx, "d"))]);
    await add(prisma, "e");
  }

  test("transactions and savepoints commit or roll back by themselves", async (t) => {
    const { names, result } = await service(t, transactions);
    assert.deepEqual([await result(), await names()], ["204 created", ["a", "b", "c", "d", "e"]]);
  });

  test("only `atomic` rolls committed transactions back with the write", async (t) => {
    for (const atomic of [true, false]) {
      const { names, result } = await service(t, (...args) => transactions(...args).then(fail), { atomic });
      assert.deepEqual(
        [await result(), await names()],
        ["500 unhandled", atomic ? [] : ["a", "b", "c", "d"]],
      );
    }
  });

  test("another isolation level fails the write, and Prisma cannot close the guard's connection", async (t) => {
    const { names, put } = await service(t, async (prisma, add) => {
      await prisma.transaction((tx) => add(tx, "a"), { isolationLevel: "Serializable" }).catch(ignore);
      await add(prisma, "b");
    });
    assert.match((await put()).json.detail, /no isolation level/);
    assert.deepEqual(await names(), []);
  });

  test("a statement timeout is `busy`", async (t) => {
    const { result } = await service(t, async (prisma) => {
      await execute(prisma, "SET LOCAL statement_timeout = 1000");
      await execute(prisma, "SELECT pg_sleep(60)");
    });
    assert.equal(await result(), "503 busy");
  });

  test("concurrent handlers each read their own uncommitted row", async (t) => {
    const together = Promise.withResolvers();
    let arrivals = 0;
    const { send } = await service(t, async (prisma, _, write) => {
      const id = idOf(write);
      await notes(prisma).create({ id, version: 1, text: id });
      if (++arrivals === 5) together.resolve();
      await together.promise;
      return { body: (await notes(prisma).first({ id }))?.text };
    });
    const ids = Array.from({ length: 20 }, (_, index) => `concurrent-${index}`);
    assert.deepEqual(await Promise.all(ids.map(async (id) => (await send("PUT", `/items/${id}`)).json)), ids);
  });

  test("a client with its own pool and copy of pg cannot write for an agent", async (t) => {
    const prisma = open(poolFor(await notesPool()));
    const { agent, etag, id, person, text } = await serveNotes(t, {
      work: (id, { text }) => prisma.transaction((tx) => update(tx, id, text)),
    });
    assert.match((await agent(await etag())).json.detail, /outside a guarded write/);
    assert.deepEqual([(await person()).result, await text(id)], ["200 plain", "person"]);
  });

  test("a request's client recovers from a duplicate key, and reads after a rejected write", async (t) => {
    let client;
    const work = async (db, id, { fails }) => {
      client = db;
      const state = await execute(db, "INSERT INTO notes VALUES ($1)", id).catch(({ sqlState }) => sqlState);
      await update(db, id, state);
      if (fails) await fail();
    };
    const pool = poolFor(await notesPool());
    const { edit, id } = await serveHandler(t, work, { open, pool, route: { atomic: true } });
    assert.equal((await edit("agent", { fails: true })).outcome, "500 unhandled: a");
    assert.deepEqual(await notes(client).select("text").first({ id }), { text: "a" });
    await assert.rejects(update(client, id), /not committed/);
    assert.equal((await edit("agent")).outcome, "200 created: 23505");
  });

  test("the clients of two writes each run their own prepared statement", async (t) => {
    const work = async (db, id, { column }) => {
      const prepared = await db.prepare({}, () => notes(db).where({ id }).select(column).prepared.all());
      return await prepared.query(db.runtime(), {});
    };
    const { edit, id } = await serveHandler(t, work, { open, pool: poolFor(await notesPool()) });
    assert.deepEqual((await edit("agent", { column: "id" })).json, [{ id }]);
    assert.deepEqual((await edit("agent", { column: "text" })).json, [{ text: "a" }]);
  });

  test("a client that looks for its contract's signature can write", async (t) => {
    const warnings = [];
    const log = { info: ignore, error: ignore, warn: (event) => warnings.push(event) };
    const options = { open: (pool) => open(pool, { log }), pool: poolFor(await notesPool()) };
    const { edit } = await serveHandler(t, (db, id) => update(db, id), options);
    assert.equal((await edit("agent")).outcome, "200 created: agent");
    assert.match(JSON.stringify(warnings), /SIGNATURE_MISSING/);
  });

  test("a request's client is checked against read positions", async (t) => {
    await assertChecksPositions(t, { open, pool: poolFor(await notesPool()) }, (db, id) => update(db, id));
  });

  test("a transaction stops at its commit if its changes are stale", async (t) => {
    await assertStopsAtCommit(t, { open, pool: poolFor(await notesPool()) }, (db, id) =>
      db.transaction((tx) => update(tx, id)),
    );
  });

  test("a dry run ends at the commit of a transaction", async (t) => {
    const work = (db, id) =>
      db.transaction(async (tx) => {
        for (const statement of DELETION) await execute(tx, statement, id);
      });
    await assertDeletesOnceApproved(t, { open, pool: poolFor(await devicesPool()), work });
  });

  test("a guard's pool from a second copy of pg carries the write", async (t) => {
    const { edit } = await serveHandler(t, (db, id) => update(db, id), { open });
    assert.equal((await edit("agent")).outcome, "200 created: agent");
  });
});
