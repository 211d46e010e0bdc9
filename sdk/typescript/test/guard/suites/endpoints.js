import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import express from "express";
import { graphql } from "ringfence/graphql";
import { DISCOVERY_PATH } from "ringfence/guard";
import { READER, STORED, serveGraphql } from "../support/endpoints.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { APPEND, UPDATE, transact } from "../support/notes.js";

const BROKEN = { fields: "text broken" };

export default function endpoints() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a mutation needs a lease and a fresh query, and is replayed`, async (t) => {
      const { mutation, runs, send, writer } = await serveGraphql(t, { framework });
      const stale = await writer();
      assert.equal((await send(mutation("person"))).outcome, "200 plain: person");
      assert.equal(
        (await send(mutation("b"), { "x-user": "bot" })).outcome,
        "428 precondition_required: person",
      );
      // Apollo turns the resolver's rejection into `errors`.
      assert.equal((await send(mutation("b"), stale)).outcome, "412 stale_version: person");

      const fresh = await writer();
      const first = await send(mutation("b"), fresh);
      assert.deepEqual([first.outcome, first.headers["cache-control"]], ["200 created: b", "no-store"]);
      const before = runs();
      const retry = await send(mutation("b"), fresh);
      assert.deepEqual([retry.result, retry.json, runs()], ["200 replayed", first.json, before]);
      assert.equal((await send(mutation("b", { fields: "id" }), fresh)).result, "422 fingerprint_conflict");
    });

    test(`${framework.name}: only a declared operation changes a row for an agent`, async (t) => {
      const { id, mutation, send, text, writer } = await serveGraphql(t, { framework });
      const { json } = await send(`{ touch(id: "${id}") { id } }`, READER);
      assert.deepEqual([json.errors.length, await text()], [1, "a"]);

      const unknown = await send(mutation("b", { name: "drop" }), await writer());
      assert.equal(unknown.outcome, "403 forbidden: a");
      assert.match(unknown.json.detail, /`drop` is not declared/);

      const login = mutation("b", { name: "login" });
      assert.equal(
        (await send(login, { ...READER, "ringfence-preview": "true" })).outcome,
        "400 invalid_precondition: a",
      );
      assert.equal((await send(login, READER)).outcome, "200 plain: b");
    });

    test(`${framework.name}: a 200 with errors is rolled back, unless it has committed`, async (t) => {
      const mutations = { rename: { ...STORED, atomic: true } };
      const { mutation, send, writer } = await serveGraphql(t, { framework, mutations });
      const headers = await writer();
      const failed = await send(mutation("b", { name: "rename", ...BROKEN }), headers);
      assert.deepEqual([failed.outcome, failed.json.errors[0].message], ["422 plain: a", "broken"]);

      // A person's request would have kept this statement too.
      const kept = await send(mutation("b", BROKEN), headers);
      assert.deepEqual([kept.outcome, kept.json.errors.length], ["200 created: b", 1]);
      assert.ok(kept.headers["ringfence-changed"] && kept.headers["ringfence-read-position"]);
      assert.equal((await send(mutation("b", BROKEN), headers)).result, "200 replayed");
    });

    test(`${framework.name}: a lookup finds a write, and rules out a refused one`, async (t) => {
      const { mutation, send, writer } = await serveGraphql(t, { framework });
      const [made, refused] = [await writer(), await writer()];
      assert.ok((await send(mutation("b"), made)).headers["ringfence-guard"]);
      await send(mutation("c", { name: "drop" }), refused);

      const keys = [made, refused].map((headers) => headers["idempotency-key"]);
      const lookup = { ...refused, "ringfence-lookup": JSON.stringify({ method: "POST", keys }) };
      const { json } = await send("", lookup, { method: "GET", body: null });
      assert.deepEqual([json.fenced, Object.keys(json.records)], [true, [keys[0]]]);
    });

    test(`${framework.name}: a write on another connection fails with its cause`, async (t) => {
      const work = (_db, { id }) => service.pool.query(APPEND, [id]).catch(() => undefined);
      const service = await serveGraphql(t, { framework, work });
      assert.equal(
        (await service.send(service.mutation("b"), await service.writer())).outcome,
        "500 internal: a",
      );
      assert.match(service.errors[0].cause.message, /guard/);
    });
  }

  test("a failure counts as written only after an explicit commit", async (t) => {
    const work = (db, { id, text }) =>
      transact(db, async (client) => {
        await client.query(UPDATE, [id, text]);
        if (text === "invalid") throw new Error("invalid");
      });
    const { mutation, send, writer } = await serveGraphql(t, { work });
    const headers = await writer();
    assert.equal((await send(mutation("invalid"), headers)).outcome, "422 plain: a");
    assert.equal((await send(mutation("b", BROKEN), headers)).outcome, "200 created: b");
  });

  test("nothing commits if `failed` gives no verdict", async (t) => {
    for (const failed of [() => JSON.parse("{"), async () => false]) {
      const { errors, mutation, send, writer } = await serveGraphql(t, { endpoint: { failed } });
      assert.equal((await send(mutation("b"), await writer())).outcome, "500 internal: a");
      assert.match(errors[0].cause.message, /`failed`/);
    }
  });

  test("an approval shows no credential, and fits only its operation", async (t) => {
    const mutations = { rename: { ...STORED, resource: ({ id }) => `note/${id}` } };
    const { approve, id, mutation, send, writer } = await serveGraphql(t, { mutations });
    const headers = await writer(["note/**"]);
    const withPassword = mutation("b", { more: ', password: "hunter2"' });
    const held = await send(withPassword, headers);
    assert.deepEqual([held.outcome, held.json.resource], ["409 approval_required: a", `note/${id}`]);
    assert.deepEqual(
      [held.json.command.operation, Object.keys(held.json.command.arguments.password)],
      ["edit", ["hmac"]],
    );
    assert.doesNotMatch(JSON.stringify(held.json), /hunter2/);
    assert.equal((await send(withPassword, approve(held.json, headers))).outcome, "200 created: b");

    const next = await writer(["note/**"]);
    const approved = approve((await send(mutation("c"), next)).json, next);
    assert.equal(
      (await send(mutation("c", { name: "rename" }), approved)).outcome,
      "409 approval_mismatch: b",
    );
  });

  test("an approval of an operation does not fit a route with its action", async (t) => {
    const route = { resource: "note/{id}", action: "edit", protected: true };
    const after = (_app, routes) => routes.post("/notes/:id", route, (_req, res) => res.json({}));
    const endpoint = { prefix: "other" };
    const { approve, id, mutation, send, url, writer } = await serveGraphql(t, { after, endpoint });
    const headers = await writer(["note/**"]);
    const { json } = await send(mutation("b"), headers);
    const approved = { ...approve(json, headers), "content-type": "application/json" };

    const other = await fetch(`${url}/notes/${id}`, {
      method: "POST",
      headers: approved,
      body: JSON.stringify(json.command),
    });
    assert.equal((await other.json()).error, "approval_mismatch");
    assert.equal((await send(mutation("b"), approved)).outcome, "200 created: b");
  });

  test("a response is stored only if its operation says so, and it selects no credential", async (t) => {
    const { mutation, send, writer } = await serveGraphql(t);
    for (const query of [mutation("b", { name: "rename" }), mutation("c", { fields: "harmless: apiKey" })]) {
      const headers = await writer();
      assert.equal((await send(query, headers)).result, "200 created");
      assert.equal((await send(query, headers)).result, "422 answer_too_large");
    }
  });

  test("repeated commits close only their operation", async (t) => {
    const work = async (db, { id, text }) => {
      for (const each of text) await transact(db, (client) => client.query(UPDATE, [id, each]));
    };
    const { mutation, send, writer } = await serveGraphql(t, { work });
    await send(mutation("bc"), await writer());
    assert.equal((await send(mutation("d"), await writer())).result, "403 action_not_permitted");
    assert.equal((await send(mutation("d", { name: "rename" }), await writer())).outcome, "200 created: d");
  });

  test("only an agent's body must be strict JSON within the limit", async (t) => {
    const { mutation, send, writer } = await serveGraphql(t, { endpoint: { maxBodyBytes: 90_000 } });
    const cases = {
      "400 duplicate_field": [{}, `{"query": "{ a }", "query": ${JSON.stringify(mutation("b"))}}`],
      "413 body_too_large": [{}, JSON.stringify({ query: mutation("b") }).padEnd(95_000)],
      "415 unsupported_media_type": [
        { "content-type": "application/json; charset=utf-7" },
        JSON.stringify({ query: mutation("b") }),
      ],
    };
    for (const [result, [headers, body]] of Object.entries(cases)) {
      assert.equal((await send("", { ...(await writer()), ...headers }, { body })).result, result);
      assert.equal((await send("", headers, { body })).result, "200 plain");
    }
    assert.equal((await send(mutation("c").padEnd(80_000), await writer())).outcome, "200 created: c");
  });

  test("an earlier body parser and later session middleware keep working", async (t) => {
    const before = (app) => app.use(express.json());
    const after = (app) =>
      app.use((_req, res, next) => {
        const { writeHead } = res;
        res.writeHead = (...call) => writeHead.apply(res.setHeader("set-cookie", "session=1"), call);
        next();
      });
    const { mutation, send, writer } = await serveGraphql(t, { before, after });
    const { outcome, headers } = await send(mutation("b"), await writer());
    assert.deepEqual([outcome, headers["set-cookie"]], ["200 created: b", "session=1"]);
  });

  for (const framework of FRAMEWORKS.filter(({ name }) => name !== "Fastify")) {
    test(`${framework.name}: an agent that authenticates after the endpoint is refused`, async (t) => {
      const users = new WeakMap();
      const authenticate = (request, ...rest) => (users.set(request, "bot"), rest.at(-1)());
      const options = {
        framework,
        agent: (request) => users.get(request),
        after: (app) => app.use(authenticate),
      };
      const { mutation, runs, send } = await serveGraphql(t, options);
      const { outcome, json } = await send(mutation("b"));
      assert.deepEqual([outcome, runs()], ["403 forbidden: a", 0]);
      assert.match(json.detail, /authenticate before the endpoint/);
    });
  }

  test("a write finishes after its caller has left", async (t) => {
    const abort = new AbortController();
    const work = async (db, { id }, req) => {
      const closed = once(req.socket, "close");
      abort.abort();
      await closed;
      await db.query(APPEND, [id]);
    };
    const { mutation, send, writer } = await serveGraphql(t, { work });
    const headers = await writer();
    await assert.rejects(send(mutation("b"), headers, { signal: abort.signal }));
    assert.equal((await send(mutation("b"), headers)).outcome, "200 replayed: a!");
  });

  test("the owner's own function decides, and an unknown operation is closed", async (t) => {
    const operation = ({ body }) =>
      body.query.startsWith("{")
        ? { read: true }
        : body.query.includes("rename")
          ? { name: "rename", action: "edit" }
          : undefined;
    const { mutation, routes, send, writer } = await serveGraphql(t, {
      endpoint: { operation, writes: undefined },
    });
    assert.equal((await send(mutation("b"), await writer())).outcome, "403 forbidden: a");
    const { outcome, headers } = await send(mutation("b", { name: "rename" }), await writer());
    assert.deepEqual([outcome, headers["ringfence-resource"]], ["200 created: b", "note/@rename"]);
    assert.equal(routes.openapi().paths["/graphql"].post["x-ringfence"].resource, "note/{operation}");
  });

  test("a table is published, and its mistakes show at startup", async (t) => {
    const { routes, url } = await serveGraphql(t, { unguarded: ["POST /listed"] });
    const document = await (await fetch(url + DISCOVERY_PATH, { headers: READER })).json();
    const published = document.routes.map(
      ({ operation, resource, action }) => `${operation} ${resource} ${action}`,
    );
    assert.deepEqual(
      [published, document.tables],
      [["edit note/@edit edit", "rename note/@rename edit"], ["note/{}"]],
    );

    const declare = (path, table) => () => routes.endpoint(path, { prefix: "note", ...graphql(table) });
    assert.throws(declare("/other", { edit: { action: "edit", store: true } }), /unknown option `store`/);
    assert.throws(declare("/other", { edit: { read: true, action: "edit" } }), /unknown option `read`/);
    assert.throws(declare("/listed", {}), /remove its path from `unguarded`/);
  });
}
