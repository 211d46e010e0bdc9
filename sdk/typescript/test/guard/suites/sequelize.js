// Sequelize through `guard.db`, which uses private members. So these run with the first and the latest version 6.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import pg from "pg";
import latest from "sequelize";
import oldest from "sequelize-oldest";
import { DELETION, assertDeletesOnceApproved, devicesPool } from "../support/devices.js";
import {
  UPDATE,
  assertChecksPositions,
  assertStopsAtCommit,
  notesPool,
  serveHandler,
} from "../support/notes.js";
import { newKey } from "../support/service.js";

const fail = () => Promise.reject(new Error("no"));

/** Has the members of `cls-hooked` that Sequelize uses. */
function namespace() {
  const storage = new AsyncLocalStorage();
  return {
    run: (work) => storage.run(new Map(storage.getStore()), work),
    bind: (work) => work,
    get: (name) => storage.getStore()?.get(name),
    set: (name, value) => storage.getStore()?.set(name, value),
  };
}

function testVersion({ Sequelize, DataTypes, version }) {
  async function connect(t, pool = notesPool(), options) {
    const { database, host, user } = new pg.Client((await pool).options);
    const usual = new Sequelize({
      dialect: "postgres",
      database,
      host,
      username: user,
      logging: false,
      ...options,
    });
    t.after(() => usual.close());
    const columns = { id: { type: DataTypes.TEXT, primaryKey: true }, text: DataTypes.TEXT };
    const Note = usual.define("note", columns, { timestamps: false });
    return { usual, save: (id, text, transaction) => Note.update({ text }, { where: { id }, transaction }) };
  }

  test(`${version}: a model's call needs the transaction, and an agent's fails without it`, async (t) => {
    const { usual, save } = await connect(t);
    const work = (db, id, { text, forgets }) =>
      db.transaction(async (transaction) => void (await save(id, text, forgets ? undefined : transaction)));
    const { edit } = await serveHandler(t, work, { usual });
    assert.equal((await edit("person", { text: "b", forgets: true })).outcome, "200 plain: b");
    assert.equal((await edit("agent", { text: "c" })).outcome, "200 created: c");

    const { outcome, json } = await edit("agent", { text: "d", forgets: true });
    assert.deepEqual([outcome, /outside a guarded write/.test(json.detail)], ["500 unhandled: c", true]);
  });

  test(`${version}: an agent gets a person's values, transactions and time zone`, async (t) => {
    const { usual, save } = await connect(t, undefined, { timezone: "+09:00" });
    async function work(db, id) {
      const undone = await db.transaction();
      await save(id, "undone", undone).then(() => undone.rollback());
      const transaction = await db.transaction();
      await save(id, "kept", transaction);
      await db.transaction({ transaction }, (inner) => save(id, "inner", inner).then(fail)).catch(() => {});
      await transaction.commit();
      return db.query("SELECT '2020-01-01 20:00Z'::timestamptz::date AS day, int4range(1, 3) AS range", {
        plain: true,
      });
    }
    const { edit } = await serveHandler(t, work, { usual });
    const [agent, person] = [await edit("agent"), await edit("person")];
    assert.deepEqual(
      [agent.outcome, agent.json.day, agent.json],
      ["200 created: kept", "2020-01-02", person.json],
    );
  });

  test(`${version}: \`useCLS\` passes the transaction`, async (t) => {
    const { usual, save } = await connect(t);
    Sequelize.useCLS(namespace());
    t.after(() => delete Sequelize._cls);
    const { edit } = await serveHandler(t, (db, id) => db.transaction(() => save(id, "b")), { usual });
    assert.equal((await edit("agent")).outcome, "200 created: b");
  });

  test(`${version}: a hook runs once its changes are durable, and can write`, async (t) => {
    const { usual, save } = await connect(t);
    for (const [atomic, failed, hooks] of [
      [false, "b", ["b", "c"]],
      [true, "a", ["c"]],
    ]) {
      const seen = [];
      async function work(db, id, body) {
        await db.transaction(async (transaction) => {
          await save(id, body.text, transaction);
          transaction.afterCommit(() => seen.push(save(`${id}-log`, body.text).then(() => text(id))));
        });
        await Promise.all(seen);
        if (body.fails) await fail();
      }

      const { edit, id, sql, text } = await serveHandler(t, work, {
        usual,
        route: { atomic, versioned: false },
      });
      await sql("INSERT INTO notes VALUES ($1)", `${id}-log`);
      const key = newKey();
      assert.equal((await edit("agent", { text: "b", fails: true })).outcome, `500 unhandled: ${failed}`);
      for (const outcome of ["created", "replayed"])
        assert.equal((await edit("agent", { text: "c" }, key)).outcome, `200 ${outcome}: c`);
      assert.deepEqual(await Promise.all(seen), hooks);
    }
  });

  test(`${version}: no hook runs after a dry run`, async (t) => {
    const { usual } = await connect(t, devicesPool());
    let hooks = 0;
    const work = (db, id) =>
      db.transaction(async (transaction) => {
        for (const statement of DELETION) await usual.query(statement, { bind: [id], transaction });
        transaction.afterCommit(() => hooks++);
      });
    await assertDeletesOnceApproved(t, { usual, work }, () => assert.equal(hooks, 0));
    assert.equal(hooks, 1);
  });

  test(`${version}: a save of equal values is checked, and changes nothing`, async (t) => {
    const { usual } = await connect(t);
    const id = { type: DataTypes.TEXT, primaryKey: true, field: "id" };
    const columns = { key: id, body: { type: DataTypes.TEXT, field: "text" } };
    const [Note, Draft] = ["note", "draft"].map((name) => usual.define(name, columns, { timestamps: false }));
    await Draft.sync().then(() => Draft.upsert({ key: "unprotected", body: "a" }));

    const work = (db, id, { saves }) =>
      db.transaction(async (transaction) => {
        const note = await Note.findByPk(`${id}-other`, { transaction });
        if (saves) await note.update({ body: "9" }, { transaction });
        await (await Draft.findByPk("unprotected", { transaction })).update({ body: "a" }, { transaction });
      });
    const service = await serveHandler(t, work, { usual, route: { positions: true, versioned: false } });
    const { edit, lease, path, send, sql } = service;
    await sql("INSERT INTO notes VALUES ($1, '10')", `${service.id}-other`);
    const read = async () => (await send("GET", path, lease())).headers["ringfence-read-position"];
    const post = async (position, saves = true) =>
      (await edit("agent", { saves }, { ...lease("note/**"), "ringfence-read-position": position })).result;

    const old = await read();
    assert.deepEqual([await post(old), await post(old)], ["200 created", "412 stale_version"]);
    assert.deepEqual([await post(old, false), await post(await read())], ["200 created", "200 created"]);

    // Every update gives the row another `xmin`.
    const row = async () =>
      (await sql("SELECT xmin, text FROM notes WHERE id = $1", `${service.id}-other`)).rows;
    const before = await row();
    assert.equal((await edit("person", { saves: true })).result, "200 plain");
    assert.deepEqual([await row(), before[0].text], [before, "9"]);
  });

  test(`${version}: a stale handler stops at its statement or its commit`, async (t) => {
    const { usual, save } = await connect(t);
    await assertChecksPositions(t, { usual }, (db, id) => db.query(UPDATE, { bind: [id, "agent"] }));
    await assertStopsAtCommit(t, { usual }, (db, id) =>
      db.transaction((transaction) => save(id, "agent", transaction)),
    );
  });
}

export default function sequelize() {
  for (const library of [latest, oldest]) testVersion(library);

  test("another major version is an error", async (t) => {
    const { guard } = await serveHandler(t, () => {});
    assert.throws(
      () => guard.db({}, { connectionManager: {}, Sequelize: { version: "5.22.5" } }),
      /use version 6/,
    );
  });
}
