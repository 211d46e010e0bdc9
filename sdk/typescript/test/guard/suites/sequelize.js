// Sequelize keeps a pool of its own, so its statements reach the guard's transaction only by redirection.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test } from "node:test";
import pg from "pg";
import { Sequelize } from "sequelize";
import { DELETION, assertDeletesOnceApproved, devicesPool } from "../support/devices.js";
import {
  UPDATE,
  assertChecksPositions,
  assertStopsAtCommit,
  notesPool,
  serveHandler,
} from "../support/notes.js";
import { newKey } from "../support/service.js";

async function connect(t, pool = notesPool()) {
  const { database, host, user } = new pg.Client((await pool).options);
  const orm = new Sequelize({ dialect: "postgres", database, host, username: user, logging: false });
  t.after(() => orm.close());
  return orm;
}

export default function sequelize() {
  test("Sequelize runs its hooks only after the guard's commit", async (t) => {
    const orm = await connect(t);
    // The binding keeps this query out of the handler's transaction, like that of a worker process.
    const readText = AsyncResource.bind((id) => text(id));
    const seen = [];
    async function work(_db, id, { fails }) {
      await orm.transaction(async (transaction) => {
        await orm.query(UPDATE, { bind: [id, "b"], transaction });
        transaction.afterCommit(() => seen.push(readText(id)));
      });
      if (fails) throw new Error("no");
    }

    const { edit, text } = await serveHandler(t, work, { route: { versioned: false } });
    const key = newKey();
    assert.equal((await edit("agent", { fails: true })).outcome, "500 unhandled: a");
    assert.equal((await edit("agent", {}, key)).outcome, "200 created: b");
    assert.equal((await edit("agent", {}, key)).outcome, "200 replayed: b");
    assert.deepEqual(await Promise.all(seen), ["b"]);
  });

  test("Sequelize runs no hook after a dry run", async (t) => {
    const orm = await connect(t, devicesPool());
    let hooks = 0;
    const work = (_db, id) =>
      orm.transaction(async (transaction) => {
        for (const statement of DELETION) await orm.query(statement, { bind: [id], transaction });
        transaction.afterCommit(() => hooks++);
      });
    await assertDeletesOnceApproved(t, { redirect: true, work }, () => assert.equal(hooks, 0));
    assert.equal(hooks, 1);
  });

  test("Sequelize's changes are checked against read positions", async (t) => {
    const orm = await connect(t);
    await assertChecksPositions(t, {}, (_db, id) => orm.query(UPDATE, { bind: [id, "agent"] }));
  });

  test("Sequelize stops at its commit if its changes are stale", async (t) => {
    const orm = await connect(t);
    await assertStopsAtCommit(t, {}, (_db, id) =>
      orm.transaction((transaction) => orm.query(UPDATE, { bind: [id, "agent"], transaction })),
    );
  });
}
