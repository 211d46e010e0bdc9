// Routes that agents share with the application's other users.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "ringfence";
import { serve } from "../../support/servers.js";
import { until } from "../../support/wait.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { serveNotes } from "../support/notes.js";
import { Issuer, newKey } from "../support/service.js";

export default function sharing() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: only a person without the guard's headers is unchecked`, async (t) => {
      const { agent, etag, id, person, text } = await serveNotes(t, { framework });
      assert.equal((await person({ "x-user": "bot" })).result, "428 precondition_required");
      assert.equal((await person({ "ringfence-other": "1" })).result, "428 precondition_required");
      assert.equal((await agent({ ...(await etag()), "x-user": "ann" })).result, "403 forbidden");
      assert.equal(await text(id), "a");
      assert.equal((await person({ ...newKey(), "if-match": '"1"' })).result, "200 plain");
    });

    test(`${framework.name}: discovery lists the protected tables only to an agent`, async (t) => {
      const { send } = await serveNotes(t, { framework });
      const tablesFor = async (headers) =>
        (await send("GET", "/.well-known/ringfence-guard", headers)).json.tables;
      assert.ok((await tablesFor({ "x-user": "bot" })).includes("note/{}"));
      assert.equal(await tablesFor({ "x-user": "ann" }), null);
      assert.equal(await tablesFor({ "ringfence-read": "true" }), null);
    });

    test(`${framework.name}: a key belongs to one account and one query`, async (t) => {
      const { etag, lease, path, send } = await serveNotes(t, { framework });
      const headers = { ...lease(), ...(await etag()) };
      const put = async (user, query) =>
        (await send("PUT", path + query, { ...headers, "x-user": user }, {})).result;
      assert.equal(await put("bot", "?notify=1"), "200 created");
      assert.equal(await put("bot2", "?notify=1"), "422 fingerprint_conflict");
      assert.equal(await put("bot", "?notify=0"), "422 fingerprint_conflict");
      assert.equal(await put("bot", "?notify=1"), "200 replayed");

      const key = headers["idempotency-key"];
      const lookup = {
        ...lease(),
        "ringfence-lookup": JSON.stringify({ method: "PUT", keys: [key], responses: true }),
      };
      const bodyFor = async (user) =>
        (await send("GET", path, { ...lookup, "x-user": user })).json.records[key].body;
      assert.deepEqual([await bodyFor("bot"), await bodyFor("bot2")], [btoa("{}"), null]);
    });
  }

  test("a person's read keeps the ETag of Express", async (t) => {
    const { path, send } = await serveNotes(t);
    assert.match((await send("GET", path)).headers.etag, /^W\//);
  });

  test("no caller is a person unless `agent` returns nothing", async (t) => {
    for (const agent of [() => false, () => "", async () => undefined]) {
      assert.match((await (await serveNotes(t, { agent })).person()).json.detail, /`agent` must/);
    }
    assert.equal(
      (await (await serveNotes(t, { agent: undefined })).person()).result,
      "428 precondition_required",
    );
  });

  test("only agents wait for the cluster", async (t) => {
    const issuer = new Issuer("cls_test");
    let isUp = false;
    const node = await serve((_, response) =>
      response.writeHead(isUp ? 200 : 404).end(JSON.stringify(issuer.jwks)),
    );
    const client = new Client({ url: node.url, token: "test" });
    const options = { client, jwks: undefined, follow: false, receipts: false };
    const { agent, errors, etag, grants, id, person } = await serveNotes(t, options);
    t.after(() => client.close().then(() => node.close()));
    grants.close();

    assert.equal((await person()).result, "200 plain");
    const headers = {
      ...(await etag()),
      ...issuer.grant(5, { inc: "inc_test", scopes: [{ s: `note/${id}`, m: "x" }] }),
    };
    assert.equal((await agent(headers)).result, "503 busy");
    await until("the failure is reported", () => errors.length > 0);
    isUp = true;
    await until("the agent can write", async () => (await agent(headers)).result === "200 created");
  });

  test("the keys alone admit no agent, because its lease may be revoked", async (t) => {
    const issuer = new Issuer("cls_test");
    const node = await serve(
      ({ path }, response) => path.includes("jwks") && response.end(JSON.stringify(issuer.jwks)),
    );
    const client = new Client({ url: node.url, token: "test" });
    const { agent, grants, guard } = await serveNotes(t, { client, receipts: false });
    t.after(() => client.close().then(() => node.close()));
    grants.close();
    await until("the guard has stopped waiting for the snapshot", () => guard.cluster);
    assert.equal((await agent(issuer.grant(5))).result, "503 busy");
  });

  test("local grants have fences and actions, and only their own guard accepts them", async (t) => {
    const { agent, etag, grants, id, lease } = await serveNotes(t);
    const other = await serveNotes(t);
    const put = async (grant) => (await agent({ ...(await etag()), ...grant })).result;
    const old = lease();
    assert.equal(await put(lease(`note/${id}`, { actions: ["delete"] })), "403 action_not_permitted");
    assert.equal(await put(lease(`note/${id}`, { actions: ["edit"] })), "200 created");
    assert.equal(await put(old), "409 stale_fence");
    assert.equal(await put(other.lease(`note/${id}`)), "401 unauthenticated");
    grants.close();
    assert.equal(await put(lease()), "401 unauthenticated");
  });
}
