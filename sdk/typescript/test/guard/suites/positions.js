// Routes that check read positions. tests/e2e/guard/protected_tables tests their SQL.
import assert from "node:assert/strict";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import { Hono } from "hono";
import { guardRoutes } from "ringfence/express";
import { Guard } from "ringfence/guard";
import { EXPRESS, FRAMEWORKS, HONO } from "../support/frameworks.js";
import { EFFECT, UPDATE, assertChecksPositions, serveNotes } from "../support/notes.js";
import { CHECKED, NODE_HTTP, POSITION, serveProducts } from "../support/products.js";
import { CREATE, PREVIEW, newKey } from "../support/service.js";

const set = (change, ...ids) => `UPDATE products SET ${change} WHERE id IN ('${ids.join("', '")}')`;
const conflict = ({ result, json }) => [result, ...(json.resources ?? [])].join(" ");
const READ = { "ringfence-run": "any" };

export default function positions() {
  for (const framework of [...FRAMEWORKS, NODE_HTTP]) {
    test(`${framework.name}: a list permits a bulk write until an edit, which a direct read resolves`, async (t) => {
      const edits = [];
      const before = () => edits.length > 0 && sql(edits.pop());
      const { a, b, read, row, send, sql, write } = await serveProducts(t, { framework, before });
      const first = await write(await read(), set("price = 90", a, b));
      assert.equal(first.result, "200 created");

      // A person edits while the application's middleware runs, which may have loaded the row.
      edits.push(set("price = 200", b));
      const searched = (await send("POST", "/products", READ, {})).position;
      const stale = await write(searched, set("price = 80", a, b));
      assert.equal(conflict(stale), `412 stale_version product/${b}`);
      assert.deepEqual(stale.json.changes[0].edits[0].columns, ["products.price"]);
      assert.deepEqual([stale.position, stale.headers.get("ringfence-resource")], [null, null]);
      assert.deepEqual([(await row(a)).price, (await row(b)).price], [90, 200]);

      const [direct, key] = [await read(b), newKey()];
      const saved = await write(`${searched}, ${direct}`, set("price = 80", a, b), key);
      assert.deepEqual([saved.result, saved.position.split(",writer=")[0]], ["200 created", searched]);
      const replayed = await write(await read(), set("price = 80", a, b), key);
      assert.deepEqual([replayed.result, replayed.position], ["200 replayed", saved.position]);
    });

    test(`${framework.name}: a direct read has the version from before the middleware`, async (t) => {
      const edits = [];
      const before = () => edits.length > 0 && sql(edits.pop());
      const { a, read, sql, write } = await serveProducts(t, { framework, before });
      edits.push(set("price = 200", a));
      assert.equal((await write(await read(a), set("price = 80", a))).result, "412 stale_version");
      assert.equal((await write(await read(a), set("price = 80", a))).result, "200 created");
    });

    test(`${framework.name}: a read is direct only if it queries every table of its resource`, async (t) => {
      let labels = "";
      const before = () => own.query(`SELECT FROM "products" ${labels}`);
      const { a, own, send } = await serveProducts(t, { framework, before });
      const isDirect = async (path) => (await send("GET", path, READ)).position.includes("=");
      for (const path of [`/products/${a}`, "/slugs/7"]) {
        labels = "AS more_labels";
        assert.equal(await isDirect(path), false);
        labels = "LEFT JOIN LABELS ON false";
        assert.equal(await isDirect(path), true);
      }
    });

    test(`${framework.name}: a response names its resource only on a route that declares it`, async (t) => {
      const { send } = await serveProducts(t, { framework });
      const shown = async (path) => (await send("GET", path, READ)).position.replace(/=?[^=]+$/, "");
      assert.equal(await shown("/slugs/7"), "product/7");
      for (const path of ["/slugs/7?fields=id", "/slugs/7,8", "/slugs/partial"])
        assert.equal(await shown(path), "");
    });

    test(`${framework.name}: a read that its response names has the ETag of its resource`, async (t) => {
      const { a, send } = await serveProducts(t, { framework });
      const [bySlug, byKey] = [await send("GET", `/slugs/${a}`, READ), await send("GET", `/products/${a}`, READ)];
      assert.match(bySlug.headers.get("etag"), /^"\d+"$/);
      assert.equal(bySlug.headers.get("etag"), byKey.headers.get("etag"));
    });

    test(`${framework.name}: a 404 is a direct read only if the resource has no row`, async (t) => {
      const { a, own, read, sql, write } = await serveProducts(t, { framework });
      const listed = await read();
      await sql(set("price = NULL", a));
      const stale = await write(`${listed},${await read(a)}`, set("price = 80", a));
      assert.equal(conflict(stale), `412 stale_version product/${a}`);

      await sql(`DELETE FROM products WHERE id = '${a}'`);
      assert.match(await read(a), new RegExp(`^product/${a}=`));

      const query = own.query.bind(own);
      t.mock.method(own, "query", (...parameters) =>
        JSON.stringify(parameters).includes("begin_read(resource")
          ? Promise.reject(new Error("down"))
          : query(...parameters),
      );
      assert.doesNotMatch(await read(a), /=/);
    });

    test(`${framework.name}: only an agent's read gets a position, and a person pays nothing`, async (t) => {
      const { a, checkouts, get, own, read, send, write } = await serveProducts(t, { framework });
      const kindOf = ({ position }) => position?.replace(/\w{20}\.[\w-]+/g, "P").replace(/;\d+/, ";V");
      const responses = [
        await get(`/${a}`),
        await get("/absent"),
        await get(`/${a}?fields=price`),
        await send("HEAD", `/products/${a}`, READ),
        await send("POST", "/products", { "want-ringfence-read-position": "true" }, {}),
        await get("/secret"),
        await write(await read(), "SELECT", PREVIEW),
      ];
      const kinds = [
        `product/${a}=P,product/${a};V=P`,
        "product/absent=P",
        "P",
        "P",
        "P",
        undefined,
        undefined,
      ];
      assert.deepEqual(responses.map(kindOf), kinds);

      const before = checkouts();
      for (const person of [await get("", {}), await send("PUT", "/products", {}, { sql: "SELECT" })])
        assert.deepEqual([person.result, person.position], ["200 plain", null]);
      assert.equal(checkouts(), before);

      t.mock.method(own, "query", () => Promise.reject(new Error("down")));
      assert.equal((await get("")).result, "503 busy");
      assert.equal((await write(undefined, "SELECT")).result, "200 created");
    });
  }

  test("a delete conflicts with a person's new nested row", async (t) => {
    const { a, read, row, sql, write } = await serveProducts(t);
    const [listed, remove] = [await read(), `DELETE FROM products WHERE id = '${a}'`];
    await sql(`INSERT INTO labels (product) VALUES ('${a}')`);
    assert.equal(conflict(await write(listed, remove)), `412 stale_version product/${a}`);
    assert.equal((await write(`${listed},${await read(a)}`, remove)).result, "200 created");
    assert.equal(await row(a), undefined);
  });

  test("without a position, a write can only create, and its response permits a save", async (t) => {
    const { a, write } = await serveProducts(t);
    for (const path of ["/products", `/products/${a}`]) {
      const missing = await write(undefined, set("price = 90", a), {}, path);
      assert.equal(conflict(missing), `428 precondition_required product/${a}`);
      assert.equal(missing.headers.get("ringfence-resource"), null);
    }
    const { position } = await write(undefined, `INSERT INTO products VALUES ('${a}-new')`);
    assert.equal((await write(position, set("price = 90", `${a}-new`))).result, "200 created");
  });

  test("a route without `positions` records its writer", async (t) => {
    const { a, write } = await serveProducts(t);
    const { position } = await write(undefined, set("price = 90", a), {}, "/unchecked");
    assert.equal((await write(position, set("price = 80", a))).result, "200 created");
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a refund after the read stops an effect that changes no row`, async (t) => {
      let payments = 0;
      const pay = async () => (payments++, { body: {} });
      const unprotected = { resource: "note/{id}", action: "edit", deadlineMs: 60_000 };
      const setup = (routes, handler) => {
        routes.effect("POST", "/notes/:id/protected", EFFECT, handler(pay));
        routes.effect("POST", "/notes/:id/unprotected", unprotected, pay);
      };
      const { id, lease, path, send, sql } = await serveNotes(t, { framework, setup });
      const read = async () => ({ [POSITION]: (await send("GET", path, READ)).headers[POSITION] });

      for (const [paid, route] of ["protected", "unprotected"].entries()) {
        const refund = async (headers) =>
          (await send("POST", `${path}/${route}`, { ...lease(), ...headers }, {})).result;
        const old = await read();
        await sql("INSERT INTO comments (note) VALUES ($1)", id);
        assert.deepEqual(
          [await refund(old), await refund({}), payments],
          ["412 stale_version", "428 precondition_required", paid],
        );
        assert.deepEqual([await refund(await read()), payments], ["200 created", paid + 1]);
      }
    });
  }

  test("a protected effect records its writer", async (t) => {
    const work = async (id, _body, pool) => void (await pool.query(UPDATE, [id, "paid"]));
    const setup = (routes, handler) => routes.effect("POST", "/notes/:id", EFFECT, handler(work));
    const { agent, etag, lease, path, send } = await serveNotes(t, { route: { positions: true }, setup });
    const { headers } = await send("POST", path, { ...lease(), ...(await etag()) }, {});
    assert.equal((await agent({ [POSITION]: headers[POSITION] })).result, "200 created");
  });

  test("a version is optional, but applies", async (t) => {
    const { a, get, read, write } = await serveProducts(t);
    const put = async (headers, path = `/products/${a}`) =>
      (await write(await read(), set("price = price + 1", a), headers, path)).result;
    const old = { "if-match": (await get(`/${a}`, { "x-user": "bot" })).headers.get("etag") };
    assert.equal(await put({ ...old, "want-ringfence-resource": "true" }), "200 created");
    assert.equal(await put({}), "200 created");
    for (const headers of [old, CREATE]) {
      assert.equal(await put(headers), "412 stale_version");
      assert.equal(await put(headers, "/unchecked"), "400 invalid_precondition");
    }
    assert.equal(await put({ "if-match": "*" }), "400 invalid_precondition");

    const collection = await serveProducts(t, { route: { resource: "products" } });
    const lease = collection.lease({ s: "products" });
    for (const headers of [old, CREATE]) {
      const { result } = await collection.write(await read(), "SELECT", { ...lease, ...headers });
      assert.equal(result, "400 invalid_precondition");
    }
  });

  test("a route can require a direct read", async (t) => {
    const { a, read, write } = await serveProducts(t, { route: { positions: "direct" } });
    const put = (position) => write(position, set("price = 90", a), {}, `/products/${a}`);
    assert.equal(conflict(await put(await read())), `428 precondition_required product/${a}`);
    assert.equal((await put(await read(a))).result, "200 created");
  });

  test("only a command that is declared to leave the stock alone disregards a sale", async (t) => {
    const disregardsIndependent = ({ sql }) => !sql.includes("stock = 9");
    const { a, lease, read, row, sql, write } = await serveProducts(t, { route: { disregardsIndependent } });
    const listed = await read();
    const held = await write(listed, set("price = 90", a), lease({ apr: ["edit"] }));
    assert.equal(held.json.read_positions, `${listed},disregards=independent`);

    await sql(set("stock = 4", a));
    assert.equal((await write(listed, set("stock = 9", a))).result, "412 stale_version");
    assert.equal((await write(listed, set("price = 90", a))).result, "200 created");
    assert.equal((await write(await read(), set("stock = 1", a))).result, "403 action_not_permitted");
    assert.deepEqual(await row(a), { price: 90, stock: 4 });
  });

  test("a declaration that fails rejects a new write, but not a replay", async (t) => {
    let declare = () => true;
    const { a, read, write } = await serveProducts(t, { route: { disregardsIndependent: () => declare() } });
    const put = async (key) => (await write(await read(), set("price = 90", a), key)).result;
    const key = newKey();
    assert.equal(await put(key), "200 created");
    declare = () => "no";
    assert.equal(await put(), "403 forbidden");
    declare = () => Promise.reject(new Error("no"));
    assert.deepEqual([await put(), await put(key)], ["400 invalid_field", "200 replayed"]);
  });

  test("an approval holds only for the positions of its request", async (t) => {
    const covers = ["product/**"];
    const { a, issuer, lease, read, sql, write } = await serveProducts(t, { route: { covers } });
    const put = (position, headers) =>
      write(position, set("price = 90", a), { ...lease({ apr: ["edit"] }), ...headers });
    async function approve(position) {
      const { error, read_positions } = (await put(position)).json;
      const { fingerprint, ...preview } = (await put(position, PREVIEW)).json;
      assert.deepEqual(
        [error, read_positions, preview.read_positions],
        ["approval_required", position, position],
      );
      const { "idempotency-key": key } = newKey();
      const claims = { key, fingerprint, covers, read_positions, resource: "product/all", action: "edit" };
      return { "idempotency-key": key, ...issuer.approval({ tenant: "default", ...claims }) };
    }

    const outdated = await approve(await read());
    await sql(set("price = 200", a));
    assert.equal(conflict(await put(await read(), outdated)), `412 stale_version product/${a}`);
    assert.equal((await put(await read(), await approve(await read()))).result, "200 created");
  });

  test("a conflict under a handler that writes nothing is not an unknown outcome", async (t) => {
    // An ORM skips its UPDATE if a person has just set the same value.
    const work = async (id, { text }, pool) => (text === "agent" ? person() : pool.query(UPDATE, [id, text]));
    const { agent, path, person, send } = await serveNotes(t, { work, route: { positions: true } });
    const headers = { [POSITION]: (await send("GET", path, READ)).headers[POSITION], ...newKey() };
    assert.equal((await agent(headers)).result, "503 busy");
    assert.equal((await agent(headers)).result, "412 stale_version");
  });

  test("a 4xx for a row that exists is not a direct read, by a key or by a slug", async (t) => {
    // Every route responds with the status in the request.
    const refuse = (req, res) => res.set("Ringfence-Resource", `product/${a}`).sendStatus(+req.get("status"));
    const mount = (app) => (app.router.stack.unshift(express.Router().use(refuse).stack[0]), app);
    const { a, send } = await serveProducts(t, { mount });
    for (const status of ["400", "401", "403", "404", "409", "410", "429"]) {
      for (const path of [`/products/${a}`, `/slugs/${a}`]) {
        const { result, position } = await send("GET", path, { ...READ, status });
        assert.deepEqual([result, position?.includes("=") ?? false], [`${status} plain`, false], path);
      }
    }
    assert.match((await send("GET", `/slugs/${a}`, { ...READ, status: "200" })).position, /=/);
  });

  test("Drizzle's changes are checked", (t) =>
    assertChecksPositions(t, { open: (pool) => drizzle(pool) }, (db, id) =>
      db.transaction((tx) => tx.execute(`UPDATE notes SET text = 'agent' WHERE id = '${id}'`)),
    ));

  test("a write fails if the guard does not see the application's reads", async (t) => {
    for (const [framework, mount] of [
      [EXPRESS, (app) => express().use(app)],
      [HONO, (app) => new Hono().route("/", app)],
    ]) {
      const { write } = await serveProducts(t, { framework, mount });
      assert.match((await write(undefined, "SELECT")).json.detail, /the application that you serve/);
    }
  });

  test("an application's positions must come from one database", async (t) => {
    const { guard } = await serveNotes(t);
    const mount = (app) => (guardRoutes(app, guard).put("/notes", CHECKED, () => {}), app);
    const { get } = await serveProducts(t, { mount });
    assert.match((await get("")).json.detail, /several databases/);
  });

  test("a second guard still rejects its undeclared routes in Hono", async (t) => {
    const { issuer, own } = await serveProducts(t);
    const second = await Guard.connect({ pool: own, jwks: issuer.jwks, unguarded: [] });
    t.after(() => second.close());
    const mount = (app) => (HONO.guardRoutes(app, second), app);
    const { send } = await serveProducts(t, { framework: HONO, mount });
    assert.equal((await send("POST", "/products", READ, {})).result, "403 forbidden");
  });

  test("a read with an ETag is direct if its resource has no other direct read", async (t) => {
    const work = (routes, handler, app) => {
      for (const path of ["/tagged/:id", "/partial/:id"])
        app.get(
          path,
          handler(async () => ({})),
        );
      routes.etag("/tagged/:id", "note/{id}");
      routes.etag("/partial/:id", "note/{id}", { direct: false });
    };
    const { id, send } = await serveNotes(t, { route: { positions: undefined }, setup: work });
    const isDirect = async (path) => (await send("GET", path, READ)).headers[POSITION].includes("=");
    assert.deepEqual([await isDirect(`/tagged/${id}`), await isDirect(`/partial/${id}`)], [true, false]);
  });

  test("a write may only insert into a table that is not protected", async (t) => {
    const { read, sql, write } = await serveProducts(t);
    await sql("CREATE TABLE IF NOT EXISTS visits (n int)");
    assert.equal((await write(await read(), "INSERT INTO visits VALUES (1)")).result, "200 created");
    assert.equal((await write(await read(), "DELETE FROM visits")).result, "403 action_not_permitted");
  });

  test("a wrong declaration fails with its remedy", async (t) => {
    const { guard } = await serveNotes(t);
    const routes = guardRoutes(express(), guard);
    for (const [options, remedy] of [
      [{ protected: undefined, positions: true }, /add `protected: true`/],
      [{ positions: "yes" }, /true, false or "direct"/],
      [{ commandHeaders: ["Ringfence-Read-Position"] }, /remove it from `commandHeaders`/],
      [{ disregardsIndependent: ["stock"] }, /expected boolean or function/],
      [{ positions: false, disregardsIndependent: true }, /a protected route that checks them/],
    ]) {
      assert.throws(() => routes.put("/a", { ...CHECKED, ...options }, () => {}), remedy);
    }
    assert.throws(
      () => routes.effect("PUT", "/a", { ...CHECKED, disregardsIndependent: true, deadlineMs: 1 }, () => {}),
      /too late for an external effect/,
    );
    assert.throws(() => routes.etag("/a", "a", { drect: true }), /unknown option/);
    assert.throws(() => guardRoutes(express.Router(), guard).put("/a", CHECKED, () => {}), /that you serve/);
  });
}
