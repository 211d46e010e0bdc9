// Routes whose versions and scopes the database checks.
import assert from "node:assert/strict";
import { test } from "node:test";
import { FRAMEWORKS } from "../support/frameworks.js";
import { EFFECT, UPDATE, serveNotes } from "../support/notes.js";
import { CREATE, PREVIEW, newKey } from "../support/service.js";

const UPSERT = "INSERT INTO notes VALUES ($1, 'new') ON CONFLICT (id) DO UPDATE SET text = 'new'";

export default function protectedTables() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: an agent must have seen a person's edit`, async (t) => {
      const { agent, etag, id, person, text } = await serveNotes(t, { framework });
      const old = await etag();
      assert.equal((await person()).result, "200 plain");
      const { result, json } = await agent(old);
      assert.deepEqual([result, await text(id)], ["412 stale_version", "person"]);

      const current = { ...(await etag()), ...newKey() };
      assert.deepEqual([json.expected_etag, json.current_etag], [old["if-match"], current["if-match"]]);
      for (const expected of ["200 created", "200 replayed"]) {
        const { result, headers } = await agent(current);
        assert.deepEqual(
          [result, headers.etag, await text(id)],
          [expected, (await etag())["if-match"], "agent"],
        );
      }
    });

    test(`${framework.name}: an ETag is not newer than a row that middleware has loaded`, async (t) => {
      const edits = ["person"];
      const before = () => edits.length > 0 && sql(UPDATE, id, edits.pop());
      const { agent, etag, id, sql } = await serveNotes(t, { framework, before });
      assert.equal((await agent(await etag())).result, "412 stale_version");
    });

    test(`${framework.name}: an effect runs once, and its failure leaves the outcome unknown`, async (t) => {
      let calls = 0;
      const pay = async (id, { note = id }, pool) => void (await pool.query(UPDATE, [note, ++calls]));
      const setup = (routes, handler) => routes.effect("POST", "/notes/:id", EFFECT, handler(pay));
      const { etag, id, lease, path, send, sql, text } = await serveNotes(t, { framework, setup });
      const post = async (headers, body = {}) => (await send("POST", path, headers, body)).result;
      const old = await etag();
      assert.deepEqual(
        [await post(), await post({ ...lease(), ...old })],
        ["200 plain", "412 stale_version"],
      );
      const first = { ...lease(), ...(await etag()) };
      assert.deepEqual(
        [await post(first), await post(first), await text(id)],
        ["200 created", "200 replayed", "2"],
      );

      const note = `${id}-other`;
      await sql(UPSERT, note);
      const second = { ...lease(), ...(await etag()) };
      assert.equal(await post(second, { note }), "409 outcome_unknown");
      assert.match(await post(second, { note }), /^409/);
      assert.deepEqual([calls, await text(note)], [3, "new"]);
    });
  }

  test("an edit during the handler is not overwritten", async (t) => {
    const { agent, etag, id, person, text } = await serveNotes(t, {
      async work(id, body, pool) {
        if (body.text === "agent") await person();
        await pool.query(UPDATE, [id, body.text]);
      },
    });
    assert.deepEqual([(await agent(await etag())).result, await text(id)], ["412 stale_version", "person"]);
  });

  test("a weak ETag does not match an absent resource", async (t) => {
    const { agent, id, sql } = await serveNotes(t, { work: async (id) => void (await sql(UPSERT, id)) });
    await sql("DELETE FROM notes WHERE id = $1", id);
    assert.equal((await agent({ "if-match": 'W/"1"' })).result, "412 stale_version");
    assert.equal((await agent(CREATE)).result, "200 created");
  });

  test("a create route may insert a row, but not change one", async (t) => {
    const create = async (_, body) => void (await sql(UPSERT, body.id).catch(() => {}));
    const options = { resource: "notes/new", action: "create", protected: true, versioned: false };
    const setup = (routes, handler) => routes.post("/notes", options, handler(create));
    const { etag, id, lease, send, sql, text } = await serveNotes(t, { setup });
    const { result, json } = await send("POST", "/notes", lease("notes/new"), { id });
    assert.deepEqual([result, json.resource, await text(id)], ["403 out_of_scope", `note/${id}`, "a"]);
    const created = await send("POST", "/notes", lease("notes/new"), { id: `${id} 2` });
    assert.deepEqual(
      [created.result, created.headers.etag],
      ["200 created", (await etag(`/notes/${id} 2`))["if-match"]],
    );
  });

  test("the grant must cover a cascade", async (t) => {
    const work = async (id) => void (await sql("DELETE FROM notes WHERE id = $1", id));
    const { agent, etag, id, lease, sql, text } = await serveNotes(t, { work, route: { previews: true } });
    const child = `${id}-child`;
    await sql("INSERT INTO notes VALUES ($1, 'a', $2)", child, id);
    const version = await etag();
    assert.equal((await agent({ ...version, ...PREVIEW })).json.refused.error, "out_of_scope");
    assert.deepEqual([(await agent(version)).result, await text(child)], ["403 out_of_scope", "a"]);
    const { result, headers } = await agent({ ...version, ...lease([`note/${id}`, `note/${child}`]) });
    assert.deepEqual([result, headers.etag, await text(child)], ["200 created", undefined, undefined]);
  });

  test("a route with its own version keeps it, and its changes must be covered too", async (t) => {
    const setup = (routes) =>
      routes.post("/notes/:id", { resource: "note/{id}", action: "edit" }, async (write, { note }) => {
        await write.db.query(UPDATE, [note, "own"]);
        write.checkVersion(1);
        return { body: {}, version: 2 };
      });
    const { id, lease, path, send, sql } = await serveNotes(t, { setup });
    const post = (note) => send("POST", path, { ...lease(), "if-match": '"1"' }, { note });
    await sql(UPSERT, `${id}-other`);
    assert.equal((await post(`${id}-other`)).result, "403 out_of_scope");
    assert.equal((await post(id)).headers.etag, '"2"');
    assert.equal((await send("POST", path, {}, {})).result, "428 precondition_required");
  });

  test("a route fails if no protected table has its resource", async (t) => {
    const { agent, id, lease, text } = await serveNotes(t, { route: { resource: "nots/{id}" } });
    assert.match((await agent({ ...lease(`nots/${id}`), ...CREATE })).json.detail, /ringfence.protect/);
    assert.equal(await text(id), "a");
  });
}
