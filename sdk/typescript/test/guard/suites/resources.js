// The names, commands and declarations from which a job or a gateway learns how to write.
import assert from "node:assert/strict";
import { test } from "node:test";
import { versionHeaders } from "ringfence/guard";
import { FRAMEWORKS } from "../support/frameworks.js";
import { serveNotes } from "../support/notes.js";

const NEW = { resource: "notes/new", action: "create", protected: true, creates: true };
const named = ({ result, headers }) => `${result} ${headers["ringfence-resource"]}`;

export default function resources() {
  test("`versionHeaders` names a resource, but not the index that `map` passes", () => {
    assert.equal(versionHeaders(7, "note/1")["ringfence-resource"], "note/1");
    assert.deepEqual([7].map(versionHeaders), [versionHeaders(7)]);
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a response about a version names its resource`, async (t) => {
      const { agent, etag, id, lease, path, person, send } = await serveNotes(t, { framework });
      const resource = `note/${id}`;
      assert.equal(named(await send("GET", path, { "x-user": "bot" })), `200 plain ${resource}`);
      assert.equal(named(await person({ "x-user": "bot" })), "428 precondition_required undefined");
      const old = await etag();
      const asking = { ...old, "want-ringfence-resource": "true" };
      const mistaken = { ...asking, "ringfence-resource": "note/other" };
      for (const missing of [await agent(), await agent(asking), await agent(mistaken)]) {
        assert.deepEqual(
          [named(missing), missing.json.resource],
          [`428 precondition_required ${resource}`, resource],
        );
      }
      const headers = { ...lease(), ...asking, "ringfence-resource": resource };
      assert.equal(named(await agent(headers)), `200 created ${resource}`);
      assert.equal(named(await agent(headers)), `200 replayed ${resource}`);
      assert.equal(named(await agent(old)), `412 stale_version ${resource}`);
    });
  }

  test("a create names its new resource, if it has exactly one", async (t) => {
    const create = async (_, ids) => void (await sql("INSERT INTO notes SELECT unnest($1::text[])", ids));
    const setup = (routes, handler) => routes.post("/notes", NEW, handler(create));
    const { id, lease, send, sql } = await serveNotes(t, { setup });
    for (const [ids, resource] of [[[`${id}-1`], `note/${id}-1`], [[`${id}-2`, `${id}-3`]]]) {
      const headers = lease("notes/new");
      for (const outcome of ["created", "replayed"]) {
        assert.equal(named(await send("POST", "/notes", headers, ids)), `200 ${outcome} ${resource}`);
      }
    }
  });

  test("discovery has each route's action, versioning and read", async (t) => {
    const setup = (routes) => {
      routes.post("/notes", NEW, () => {});
      routes.effect(
        "POST",
        "/notes/:id/pay",
        { resource: "note/{id}", action: "pay", deadlineMs: 1 },
        () => {},
      );
      routes.etag("/n/:id", "note/{id}");
      assert.throws(() => routes.put("/notes", { ...NEW, versioned: true }, () => {}), /`creates`/);
    };
    const { routes, reads } = (
      await (await serveNotes(t, { setup })).send("GET", "/.well-known/ringfence-guard")
    ).json;
    assert.deepEqual(
      routes.map(({ action, versioned, creates, read }) => [action, versioned, creates, read]),
      [
        ["edit", true, false, "/notes/{id}"],
        ["create", false, true, undefined],
        ["pay", false, false, "/n/{id}"],
      ],
    );
    assert.deepEqual(
      reads,
      ["/notes/{id}", "/n/{id}"].map((path) => ({ path, resource: "note/{id}" })),
    );
  });
}
