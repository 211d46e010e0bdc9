// tests/e2e/guard/prisma runs this file.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { migrate } from "ringfence/guard";
// This client has its own copy of Prisma's runtime.
import { PrismaClient as OutputClient } from "../../../../tests/e2e/guard/prisma/stack/node_modules/.prisma-output/index.js";
import { TABLES } from "../conformance/_notes.js";
import { PrismaClient, PrismaPg, pg } from "../conformance/_prisma7.js";
import { until } from "../support/wait.js";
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

const open = (pool) => new PrismaClient({ adapter: new PrismaPg(pool) });
const ignore = () => {};
const fail = () => Promise.reject(new Error("no"));

/** `add(db, name)` inserts a note, and `names()` lists the committed ones. */
async function service(t, step, route) {
  const pool = new pg.Pool({ connectionString: postgres.url() });
  const handler = async (write, _command, req) =>
    (await step(served.guard.db(req, prisma, open), add, write)) ?? {};
  const served = await serve(t, { pool, route: { versioned: false, ...route }, handler });
  t.after(() => pool.end());
  const prisma = open(pool);
  await prisma.$connect();
  const add = (db, name) => db.note.create({ data: { id: served.id + name, version: 1, text: name } });
  const query = { where: { id: { startsWith: served.id } }, orderBy: { id: "asc" } };
  return { ...served, names: async () => (await prisma.note.findMany(query)).map((note) => note.text) };
}

describe("Prisma 7", { timeout: 300_000 }, () => {
  before(async () => {
    await postgres.start();
    await migrate(postgres.pool);
    await postgres.pool.query(TABLES);
  });
  after(() => postgres.close());

  async function transactions(prisma, add) {
    await prisma.$transaction((tx) => add(tx, "undone").then(fail)).catch(ignore);
    await prisma.$transaction([add(prisma, "twice"), add(prisma, "twice")]).catch(ignore);
    await prisma.$transaction([add(prisma, "a"), add(prisma, "b")]);
    await Promise.all([prisma.$transaction((tx) => add(tx, "c")), prisma.$transaction((tx) => add(tx, "d"))]);
    await add(prisma, "e");
  }

  test("interactive and batch transactions commit or roll back by themselves", async (t) => {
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

  test("another isolation level fails the write", async (t) => {
    const { names, put } = await service(t, async (prisma, add) => {
      await prisma.$transaction((tx) => add(tx, "a"), { isolationLevel: "Serializable" }).catch(ignore);
      await add(prisma, "b");
    });
    assert.match((await put()).json.detail, /no isolation level/);
    assert.deepEqual(await names(), []);
  });

  test("a statement timeout is `busy`", async (t) => {
    const { result } = await service(t, async (prisma) => {
      await prisma.$executeRaw`SET LOCAL statement_timeout = 1000`;
      await prisma.$executeRaw`SELECT pg_sleep(60)`;
    });
    assert.equal(await result(), "503 busy");
  });

  test("concurrent handlers each read their own uncommitted row", async (t) => {
    // The handlers resume in the same tick, in which Prisma would combine their reads.
    let arrivals = 0;
    let resume;
    const together = new Promise((resolve) => (resume = resolve));
    const { send } = await service(t, async (prisma, _, write) => {
      const id = idOf(write);
      await prisma.note.create({ data: { id, version: 1, text: id } });
      if (++arrivals === 5) resume();
      await together;
      return { body: (await prisma.note.findUnique({ where: { id } }))?.text };
    });
    const ids = Array.from({ length: 20 }, (_, index) => `concurrent-${index}`);
    assert.deepEqual(await Promise.all(ids.map(async (id) => (await send("PUT", `/items/${id}`)).json)), ids);
  });

  test("a client with its own pool and copy of pg cannot write for an agent", async (t) => {
    const { agent, etag, id, options, person, text } = await serveNotes(t, {
      work: (id, { text }) =>
        prisma.$transaction((tx) => tx.note.updateMany({ where: { id }, data: { text } })),
    });
    const prisma = open(options);
    t.after(() => prisma.$disconnect());
    assert.match((await agent(await etag())).json.detail, /outside a guarded write/);
    assert.deepEqual([(await person()).result, await text(id)], ["200 plain", "person"]);
  });

  for (const [name, Client] of Object.entries({
    "the default place": PrismaClient,
    "`output`": OutputClient,
  })) {
    for (const first of ["person", "agent"]) {
      test(`a client in ${name} keeps the batches of one tick apart, with the ${first}'s first`, async (t) => {
        // Both handlers resume in the same tick, so that the context of the first would send both batches.
        let resume;
        const together = new Promise((resolve) => (resume = resolve));
        let isWaiting = false;
        const { agent, etag, id, options, person, sql, text } = await serveNotes(t, {
          async work(id, { text, note = id }) {
            if (isWaiting) setImmediate(resume);
            isWaiting = true;
            await together;
            const update = () => prisma.note.updateMany({ where: { id: note }, data: { text } });
            await prisma.$transaction([update(), update()]);
          },
        });
        const prisma = new Client({ adapter: new PrismaPg(options) });
        t.after(() => prisma.$disconnect());
        await prisma.$connect();
        const [own, version] = [`${id}-person`, await etag()];
        await sql("INSERT INTO notes VALUES ($1, 'a')", own);

        const senders = {
          person: () => person({}, { text: "person", note: own }),
          agent: () => agent(version),
        };
        const responses = { [first]: senders[first]() };
        await until("the first handler waits", () => isWaiting);
        for (const caller in senders) responses[caller] ??= senders[caller]();
        assert.deepEqual(
          [(await responses.agent).result, await text(id), (await responses.person).result, await text(own)],
          ["500 unhandled", "a", "200 plain", "person"],
        );
      });
    }
  }

  test("a request's client recovers from a duplicate key, and reads after a rejected write", async (t) => {
    const pool = new pg.Pool({ ...(await notesPool()).options });
    let client;
    const work = async (db, id, { fails }) => {
      client = db;
      const code = await db.$executeRaw`INSERT INTO notes VALUES (${id})`.catch(({ code }) => code);
      await db.note.updateMany({ where: { id }, data: { text: code } });
      if (fails) await fail();
    };
    const { edit, id } = await serveHandler(t, work, { open, pool, route: { atomic: true } });
    t.after(() => pool.end());
    assert.equal((await edit("agent", { fails: true })).outcome, "500 unhandled: a");
    assert.deepEqual(await client.$transaction([client.note.count({ where: { id } })]), [1]);
    await assert.rejects(client.note.deleteMany({ where: { id } }), /not committed/);
    assert.equal((await edit("agent")).outcome, "200 created: P2010");
  });

  test("a request's client is checked against read positions", async (t) => {
    const pool = new pg.Pool({ ...(await notesPool()).options });
    await assertChecksPositions(t, { open, pool }, (db, id) =>
      db.note.updateMany({ where: { id }, data: { text: "agent" } }),
    );
    t.after(() => pool.end());
  });

  test("interactive and batch transactions stop at their commit if their changes are stale", async (t) => {
    const pool = new pg.Pool({ ...(await notesPool()).options });
    const update = (db, id) => db.note.updateMany({ where: { id }, data: { text: "agent" } });
    await assertStopsAtCommit(t, { open, pool }, (db, id) => db.$transaction((tx) => update(tx, id)));
    // Prisma sends a batch of one statement without a transaction.
    await assertStopsAtCommit(t, { open, pool }, (db, id) =>
      db.$transaction([update(db, id), update(db, id)]),
    );
    t.after(() => pool.end());
  });

  test("a dry run ends at the commit of an interactive or a batch transaction", async (t) => {
    const pool = new pg.Pool({ ...(await devicesPool()).options });
    const statements = (db, id) => DELETION.map((statement) => db.$executeRawUnsafe(statement, id));
    for (const commit of [
      (db, id) => db.$transaction((tx) => Promise.all(statements(tx, id))),
      (db, id) => db.$transaction(statements(db, id)),
    ]) {
      await assertDeletesOnceApproved(t, { open, pool, work: async (db, id) => void (await commit(db, id)) });
    }
    t.after(() => pool.end());
  });

  test("a guard's pool from a second copy of pg fails the write", async (t) => {
    const { edit } = await serveHandler(t, (db) => db.note.count(), { open });
    assert.match((await edit("agent")).json.detail, /npm dedupe/);
  });
});
