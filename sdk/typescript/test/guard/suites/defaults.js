// Every option that widens or narrows what a route accepts is off until its owner sets it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { UPDATE, serveHandler, serveNotes } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { POSITION, serveProducts } from "../support/products.js";
import { CREATE, PREVIEW, serve } from "../support/service.js";

const DISCOVERY = "/.well-known/ringfence-guard";
const OPTIONAL = ["summary", "further_actions", "covers"];

export default function defaults() {
  test("a route accepts only JSON, a version and a plain name, and no preview", async (t) => {
    const { result, send } = await serve(t, { route: { previews: undefined } });
    const typed = (type) => result({ ...CREATE, "content-type": type }, "value=a");
    assert.equal(await typed("application/x-www-form-urlencoded"), "415 unsupported_media_type");
    assert.equal(await typed("text/plain"), "415 unsupported_media_type");
    assert.equal(await result({}), "428 precondition_required");
    assert.equal(await result({ ...CREATE, ...PREVIEW }), "400 invalid_precondition");
    assert.equal((await send("PUT", "/items/a%20b", CREATE, "{}")).result, "400 invalid_resource");
    assert.match(await result({ ...CREATE, "idempotency-key": "weak" }), / created$/);
  });

  test("a guard without options takes every caller for an agent, closes other routes and keeps no receipt", async (t) => {
    const setup = (_routes, app) => app.post("/other", (_req, res) => res.json({}));
    const { id, result, send, url } = await serve(t, { setup });
    assert.equal((await fetch(`${url}/items/${id}`, { method: "PUT" })).status, 428);
    assert.equal((await send("POST", "/other", {}, "{}")).result, "403 forbidden");

    const receipts = async () => (await postgres.pool.query("SELECT FROM ringfence.outbox")).rowCount;
    const before = await receipts();
    assert.match(await result(CREATE), / created$/);
    assert.equal(await receipts(), before);
  });

  test("`atomic` and `positions` turn on no summary", async (t) => {
    const { lease, read, send, write } = await serveProducts(t, { route: { atomic: true } });
    for (const published of (await send("GET", DISCOVERY)).json.routes)
      assert.deepEqual([published.creates, OPTIONAL.filter((name) => name in published)], [false, []]);

    // A dry run would fail on this statement.
    const { result } = await write(await read(), "SELECT 1 / 0", lease({ apr: ["edit"] }));
    assert.equal(result, "409 approval_required");
  });

  test("a read with an ETag is not direct if it omits a table of its resource", async (t) => {
    const { lease, path, send } = await serveNotes(t, { route: { positions: true } });
    assert.doesNotMatch((await send("GET", path, lease())).headers[POSITION], /=/);
  });

  test("`positions` accepts a list as the read, and regards independent columns", async (t) => {
    const { a, read, sql, write } = await serveProducts(t);
    const save = async (position) =>
      (await write(position, `UPDATE products SET price = 90 WHERE id = '${a}'`, {}, `/products/${a}`))
        .result;
    const listed = await read();
    await sql(`UPDATE products SET stock = 4 WHERE id = '${a}'`);
    assert.deepEqual([await save(listed), await save(await read())], ["412 stale_version", "200 created"]);
  });

  test("writers under one scope do not take turns", async (t) => {
    const work = async (db, id, { other }) => {
      await db.query(UPDATE, [id, "agent"]);
      return other && [(await send("POST", `/notes/${other}`, headers("inner"), {})).result];
    };
    const route = { versioned: false };
    const { id, lease, path, send, sql } = await serveHandler(t, work, { route });
    const shared = lease("note/**");
    const headers = (name) => ({ ...shared, "idempotency-key": `${name}-${id}` });
    await sql("INSERT INTO notes VALUES ($1, 'a')", `${id}-other`);

    // The first write under a grant raises its fence, for which any other waits.
    await send("POST", path, headers("first"), {});
    const { json } = await send("POST", path, headers("outer"), { other: `${id}-other` });
    assert.deepEqual(json, ["200 created"]);
  });
}
