// Handlers that take their database from the request.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { Rejection } from "ringfence/guard";
import { EDIT, EFFECT, UPDATE, notesPool, serveNotes } from "../support/notes.js";
import { PREVIEW } from "../support/service.js";

const ignore = () => {};

/** Serves `POST /notes/:id`, whose handler calls `work` and then responds with the requested status. */
async function serveExplicit(t, work, { effect, ...options } = {}) {
  const pool = await notesPool();
  const handler = async (req, res) => {
    const db = (usual = pool, open) => service.guard.db(req, usual, open);
    const body = await work({ db, id: req.params.id, pool, res });
    res.status(req.body.status).json(body ?? {});
  };
  const setup = (routes) =>
    effect
      ? routes.effect("POST", "/notes/:id", EFFECT, handler)
      : routes.post("/notes/:id", { ...EDIT, previews: true, atomic: true }, handler);
  const service = await serveNotes(t, { setup, ...options });
  const { etag, id, lease, path, send, text } = service;
  async function post(status = 200, headers) {
    const response = await send("POST", path, { ...lease(), ...(await etag()), ...headers }, { status });
    return { ...response, outcome: `${response.result}: ${await text(id)}` };
  }
  return { ...service, post };
}

export default function databases() {
  test("a handle belongs to its request in any asynchronous context", async (t) => {
    const elsewhere = AsyncResource.bind((work) => work());
    const { post } = await serveExplicit(
      t,
      ({ db, id }) => void elsewhere(() => db().query(UPDATE, [id, "b"])),
    );
    assert.equal((await post(400)).outcome, "400 plain: a");
    assert.equal((await post(200, PREVIEW)).outcome, "200 previewed: a");
    assert.equal((await post()).outcome, "200 created: b");
  });

  test("a later task can use the handle only after a commit", async (t) => {
    let later;
    const { id, post, text } = await serveExplicit(t, async ({ db, id }) => {
      const handle = db();
      await handle.query(UPDATE, [id, "b"]);
      later = () => handle.query(UPDATE, [id, "later"]);
    });
    await post(400);
    await assert.rejects(later(), /not committed/);
    await post().then(() => later());
    assert.equal(await text(id), "later");
  });

  for (const effect of [false, true]) {
    test(`\`prepare\` precedes the checks and the handler of ${effect ? "an effect" : "a write"}`, async (t) => {
      const prepare = (db, req) => {
        if (!req.get("x-tenant")) throw new Rejection("forbidden", "no tenant");
        return db.query("SELECT set_config('app.tenant', $1, true)", [req.get("x-tenant")]);
      };
      const update = "UPDATE notes SET text = current_setting('app.tenant') WHERE id = $1";
      const { post } = await serveExplicit(t, ({ db, id }) => db().query(update, [id]).then(ignore), {
        effect,
        prepare,
      });
      assert.equal((await post(200, { "if-match": '"999999"' })).outcome, "403 forbidden: a");
      assert.equal((await post(200, { "x-tenant": "acme" })).outcome, "200 created: acme");
    });
  }

  test("a client that the guard cannot stand in for is an error", async (t) => {
    const pool = await notesPool();
    const orm = drizzle(pool);
    const { guard, post } = await serveExplicit(t, ({ db }) => db(orm, () => orm));
    const client = await pool.connect();
    t.after(() => client.release());
    assert.equal(guard.db({}, pool), pool);
    assert.throws(() => guard.db({}, orm), /for another ORM/);
    assert.throws(() => guard.db({}, client), /`prepare`/);
    assert.throws(() => guard.db({}, drizzle(client), drizzle), /`prepare`/);
    assert.match((await post()).json.detail, /returned the usual client/);
  });

  test("a statement outside the grant fails at once, and rejects the write even if it is caught", async (t) => {
    const codes = [];
    async function work(db, id) {
      await db.query(UPDATE, [id, "b"]);
      await db.query("SAVEPOINT own");
      await db.query("DELETE FROM notes WHERE id = $1", [other.id]).catch(({ code }) => codes.push(code));
      await db.query("ROLLBACK TO own");
      return { body: {} };
    }
    const options = { resource: "note/{id}", action: "edit", versioned: false };
    const other = await serveNotes(t);
    const explicit = await serveExplicit(t, ({ db, id }) => work(db(), id));
    const { agent, etag, id, lease, path, send, text } = await serveNotes(t, {
      work: (id, _, pool) => work(pool, id),
      setup: (routes) => routes.post("/notes/:id", options, (write) => work(write.db, id)),
    });
    assert.equal((await explicit.post()).outcome, "403 out_of_scope: a");
    assert.equal((await agent(await etag())).result, "403 out_of_scope");
    assert.equal((await send("POST", path, lease(), {})).result, "403 out_of_scope");
    assert.deepEqual([codes, await text(id)], [["RF403", "RF403", "RF403"], "a"]);
  });
}
