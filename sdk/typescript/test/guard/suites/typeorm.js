// TypeORM through `guard.db`, and the tables of its entities. NestJS applications still use version 0.3 too.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test } from "node:test";
import { Controller, Module, Put, Req } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import pg from "pg";
import { guardRoutes, protectEntities } from "ringfence/express";
import * as latest from "typeorm";
import * as previous from "typeorm03";
import { assertChecksPositions, assertStopsAtCommit, notesPool, serveHandler } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { newKey } from "../support/service.js";

const NOTE = { name: "notes", columns: { id: { type: "text", primary: true }, text: { type: "text" } } };
const ID = { id: { type: "int", primary: true, generated: true } };
const manyTags = { tags: { type: "many-to-many", target: "tag", joinTable: true } };
const SHOP = [
  { name: "tag", columns: ID },
  { name: "log", columns: ID, relations: manyTags },
  {
    name: "product",
    columns: {
      ...ID,
      revision: { type: "int", version: true },
      updatedAt: { type: "timestamptz", updateDate: true },
      removedAt: { type: "timestamptz", deleteDate: true, nullable: true, name: "removed_at" },
      deletedAt: { type: "timestamptz", nullable: true },
    },
    relations: manyTags,
  },
  {
    name: "shelf",
    columns: { ...ID, gone: { type: "boolean" } },
    trees: [{ type: "closure-table" }],
  },
  { name: "all_tags", type: "view", expression: "SELECT id FROM tag", columns: { id: { type: "int" } } },
];

const save = (manager, id, text) => manager.update("notes", { id }, { text });

async function connectTo(t, { DataSource, EntitySchema }, pool = notesPool(), entities = [NOTE], options) {
  const { database, host, user: username } = new pg.Client((await pool).options);
  const schemas = entities.map((entity) => new EntitySchema(entity));
  const usual = new DataSource({
    type: "postgres",
    database,
    host,
    username,
    entities: schemas,
    ...options,
  });
  t.after(() => usual.destroy());
  return usual.initialize();
}

function testVersion(version, library) {
  const connect = (t, ...rest) => connectTo(t, library, ...rest);

  test(`${version}: each way to write through the result is in the guard's transaction`, async (t) => {
    const usual = await connect(t);
    const ways = {
      manager: (db, id) => save(db.manager, id, "manager"),
      repository: (db, id) => db.getRepository("notes").save({ id, text: "repository" }),
      injected: (db, id) =>
        db.manager.withRepository(usual.getRepository("notes")).save({ id, text: "injected" }),
      builder: (db, id) =>
        db.createQueryBuilder().update("notes").set({ text: "builder" }).where({ id }).execute(),
      nested: (db, id) =>
        db.transaction(async (manager) => {
          await save(manager, id, "nested");
          const undone = manager.transaction((inner) =>
            save(inner, id, "inner").then(() => Promise.reject(t)),
          );
          await undone.catch(() => {});
        }),
      // Vendure neither releases a runner that it is given, nor ends its use with the commit.
      async runner(db, id) {
        const runner = db.createQueryRunner();
        await runner.manager.transaction((manager) => save(manager, id, "runner"));
        assert.equal((await runner.manager.findOneBy("notes", { id })).text, "runner");
      },
      usual: (_db, id) => save(usual.manager, id, "usual"),
    };
    const { edit } = await serveHandler(t, async (db, id, { way }) => void (await ways[way](db, id)), {
      usual,
    });
    for (const way of Object.keys(ways).slice(0, -1))
      assert.equal((await edit("agent", { way })).outcome, `200 created: ${way}`);

    const { outcome, json } = await edit("agent", { way: "usual" });
    assert.deepEqual([outcome, /outside a guarded write/.test(json.detail)], ["500 unhandled: runner", true]);
    assert.equal((await edit("person", { way: "manager" })).outcome, "200 plain: manager");
  });

  test(`${version}: a stale handler stops at its statement or its commit`, async (t) => {
    const usual = await connect(t);
    await assertChecksPositions(t, { usual }, (db, id) => save(db.manager, id, "agent"));
    await assertStopsAtCommit(t, { usual }, (db, id) =>
      db.transaction((manager) => save(manager, id, "agent")),
    );
  });

  test(`${version}: a person's task that fires in an agent's request stays out of its transaction`, async (t) => {
    const usual = await connect(t);
    await usual.query("CREATE TABLE IF NOT EXISTS tasks (note text); SELECT ringfence.exclude('tasks')");
    const waiting = [];
    let results;
    async function work(db, id, { queues }) {
      const note = `${id}-other`;
      if (queues) {
        waiting.push(
          () => db.transaction((manager) => manager.query("INSERT INTO tasks VALUES ($1)", [note])),
          () => save(db.manager, note, "unbound"),
          AsyncResource.bind(() => save(db.manager, note, "bound")),
        );
        return;
      }
      await save(db.manager, id, "agent");
      results = await Promise.allSettled(waiting.map((task) => task()));
      throw new Error("no");
    }
    const { edit, id, sql, text } = await serveHandler(t, work, { usual, route: { atomic: true } });
    await sql("INSERT INTO notes VALUES ($1, 'a')", `${id}-other`);
    await edit("person", { queues: true });
    assert.equal((await edit("agent")).outcome, "500 unhandled: a");

    assert.equal((await sql("SELECT FROM tasks WHERE note = $1", `${id}-other`)).rowCount, 1);
    assert.equal(await text(`${id}-other`), "bound");
    // Without its own context, the task looks like an agent's write on the wrong connection.
    assert.match(results[1].reason.message, /outside a guarded write/);
  });

  test(`${version}: a subscriber learns of a commit once it is durable, and can use its manager`, async (t) => {
    const usual = await connect(t);
    for (const [atomic, failed, expected] of [
      [false, "b", ["b", "c"]],
      [true, "a", ["rollback", "c"]],
    ]) {
      async function work(db, id, body) {
        await db.transaction((manager) => save(manager, id, body.text));
        if (body.fails) throw new Error("no");
      }
      const { edit, id, text } = await serveHandler(t, work, { usual, route: { atomic, versioned: false } });
      const seen = [];
      usual.subscribers.splice(0, 1, {
        afterTransactionCommit: ({ manager }) =>
          (seen[seen.length] = manager.query("SELECT 1").then(() => text(id))),
        afterTransactionRollback: () => seen.push("rollback"),
      });

      const key = newKey();
      assert.equal((await edit("agent", { text: "b", fails: true })).outcome, `500 unhandled: ${failed}`);
      for (const outcome of ["created", "replayed"])
        assert.equal((await edit("agent", { text: "c" }, key)).outcome, `200 ${outcome}: c`);
      assert.deepEqual(await Promise.all(seen), expected);
    }
  });

  test(`${version}: \`protectEntities\` follows the declarations, and guesses nothing from a name`, async (t) => {
    const usual = await connect(t, postgres.createDatabase("SELECT"), SHOP, { synchronize: true });
    const protect = () =>
      protectEntities(usual, { prefix: "shop", exclude: ["log"], softDelete: ["shelf.gone"] });
    await protect();
    const rows = await usual.query(`SELECT concat_ws(' ', relation, template, ignore, soft_delete) AS line
      FROM ringfence.installed_recorders() JOIN ringfence.protected_tables USING (number) ORDER BY 1`);
    assert.deepEqual(
      rows.map(({ line }) => line),
      [
        "product shop/product/{id} {revision,updatedAt} {removed_at}",
        "product_tags_tag shop/product/{productId} {} {}",
        "shelf shop/shelf/{id} {} {gone}",
        "shelf_closure shop/shelf/{id_descendant} {} {}",
        "tag shop/tag/{id} {} {}",
      ],
    );

    const records = () => usual.query("SELECT count(*) FROM ringfence.changes");
    const before = await records();
    await protect();
    assert.deepEqual(await records(), before);
  });
}

/** Serves `edit(req)` from a controller. JavaScript has no syntax for its decorators. */
async function serveNest(t, guard, edit) {
  class Notes {
    edit(req) {
      return edit(req);
    }
  }
  Req()(Notes.prototype, "edit", 0);
  Put(":id")(Notes.prototype, "edit", Object.getOwnPropertyDescriptor(Notes.prototype, "edit"));
  Controller("notes")(Notes);
  class Application {}
  Module({ controllers: [Notes] })(Application);

  const app = await NestFactory.create(Application, { logger: false, forceCloseConnections: true });
  const operation = ({ url }) => ({
    name: "edit",
    action: "edit",
    resource: `note/${url.split("/").at(-1)}`,
  });
  guardRoutes(app.getHttpAdapter().getInstance(), guard).endpoint("/notes/:id", {
    prefix: "note",
    operation,
  });
  t.after(() => app.close());
  await app.listen(0, "127.0.0.1");
  return app.getUrl();
}

export default function typeorm() {
  testVersion("1", latest);
  testVersion("0.3", previous);

  test("a NestJS controller behind an endpoint keeps a person's edit", async (t) => {
    const usual = await connectTo(t, latest);
    const { guard, id, lease, path, send, text } = await serveHandler(t, () => {}, {
      route: { positions: true },
    });
    const url = await serveNest(t, guard, (req) =>
      guard.db(req, usual).transaction((manager) => save(manager, req.params.id, req.body.text)),
    );
    async function put(body, given) {
      const headers = { "content-type": "application/json", ...given };
      const { status } = await fetch(url + path, { method: "PUT", headers, body: JSON.stringify(body) });
      return `${status}: ${await text(id)}`;
    }
    const read = async () => ({
      ...lease(),
      "ringfence-read-position": (await send("GET", path, lease())).headers["ringfence-read-position"],
    });

    const old = await read();
    assert.equal(await put({ text: "person" }), "200: person");
    assert.equal(await put({ text: "agent" }, old), "412: person");
    assert.equal(await put({ text: "agent" }, await read()), "200: agent");
  });

  test("a data source that is not initialized, or of another database, is an error", async () => {
    const early = new latest.DataSource({ type: "postgres" });
    await assert.rejects(protectEntities(early, { prefix: "shop" }), /initialize/);
    early.setOptions({ type: "cockroachdb" });
    await assert.rejects(protectEntities(early, { prefix: "shop" }), /use the type postgres/);
  });
}
