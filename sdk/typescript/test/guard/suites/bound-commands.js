// A command hides its credentials, and no retry fits another header or another spelling of a key.
import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fingerprint } from "../../../dist/common/fingerprint.js";
import { HEADER_WORDS, isCredentialHeader } from "../../../dist/guard/common/credentials.js";
import { KINDS, NAMES, PREFIXES, PURPOSES, mayVary } from "../../../dist/guard/route/header-reads.js";
import { identify, storedFingerprints } from "../../../dist/guard/write/identity.js";
import { isUnusual } from "../../../dist/guard/write/spellings.js";
import { fitHeaders, shorten } from "../../../dist/request/header-budget.js";
import { EXPRESS, FASTIFY, HONO } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { CREATE, ROUTE, newKey, saveThen, serve } from "../support/service.js";

const load = (name) => JSON.parse(readFileSync(new URL(`../../../../vectors/${name}.json`, import.meta.url), "utf8"));
const login = (password) => ({ value: "a", user: { password } });

export default function boundCommands() {
  test("concealed commands, headers and spellings match the shared vectors", () => {
    const { key, tenant, principal, resource, action, cases } = load("concealed-commands");
    for (const { command, concealed, earlier = concealed } of cases) {
      const identity = { current: () => command, earlier: () => [] };
      const attempt = { grant: { tenant, principal }, resource, action, identity };
      identify(attempt, Buffer.from(key, "hex"));
      assert.deepEqual(attempt.command, concealed);
      assert.ok(storedFingerprints(attempt).includes(fingerprint({ tenant, resource, action, command: earlier })));
    }

    const { cases: headers, ...lists } = load("headers");
    assert.deepEqual(lists, { names: NAMES, prefixes: PREFIXES, purposes: PURPOSES, kinds: KINDS });
    assert.deepEqual(HEADER_WORDS, load("credentials").header_words);
    for (const { name, may_vary, is_credential } of headers)
      assert.deepEqual([mayVary(name), isCredentialHeader(name)], [may_vary, is_credential], name);
    for (const { key, is_unusual } of load("spellings").cases) assert.equal(isUnusual(key), is_unusual, key);
  });

  test("read positions give way to a statement as in the shared vectors", () => {
    for (const { header, room, shortened } of load("header-budget").cases) assert.equal(shorten(header, room), shortened);
    const positions = "E.1,a=E.2,b=E.2";
    const headers = new Headers({ "Ringfence-Read-Position": positions, "Ringfence-Approval": "s".repeat(8128) });
    fitHeaders(headers);
    assert.equal(headers.get("Ringfence-Read-Position"), positions);
    headers.set("Ringfence-Approval", "s".repeat(8129));
    fitHeaders(headers);
    assert.equal(headers.get("Ringfence-Read-Position"), "E.1,b=E.2");
  });

  test("an approver gets an HMAC that binds the password", async (t) => {
    const { id, issuer, put, result } = await serve(t);
    const headers = { ...CREATE, ...issuer.held(), ...newKey() };
    const held = await put(headers, JSON.stringify(login("hunter2")));
    assert.deepEqual([Object.keys(held.json.command.user.password), held.text.includes("hunter2")], [["hmac"], false]);

    const results = [];
    for (const password of ["other", "hunter2", "hunter2", "other"])
      results.push(await result(issuer.approving(headers, `item/${id}`, held.json.command), JSON.stringify(login(password))));
    assert.deepEqual(results, ["409 approval_mismatch", "200 created", "200 replayed", "422 fingerprint_conflict"]);
  });

  test("a record and an approval from 0.1.9 match a command with credentials", async (t) => {
    const { issuer, send } = await serve(t, { route: { query: ["token"] } });
    const token = `sha256:${createHash("sha256").update("t").digest("hex")}`;
    const command = { body: login("p"), query: { token: [token] } };
    const put = async (id, headers, password = "p") =>
      (await send("PUT", `/items/${id}?token=t`, { ...CREATE, ...headers }, JSON.stringify(login(password)))).result;

    const key = newKey();
    assert.equal(await put("old-record", key), "200 created");
    const stored = fingerprint({ tenant: "default", resource: "item/old-record", action: "save", command });
    await postgres.pool.query("UPDATE ringfence.operations SET fingerprint = $1 WHERE key = $2", [stored, key["idempotency-key"]]);
    assert.deepEqual([await put("old-record", key), await put("old-record", key, "q")], ["200 replayed", "422 fingerprint_conflict"]);

    const approved = issuer.approving({ ...issuer.held(), ...newKey() }, "item/old-approval", command);
    assert.deepEqual([await put("old-approval", approved, "q"), await put("old-approval", approved)], ["409 approval_mismatch", "200 created"]);
  });

  for (const [framework, read] of [
    [EXPRESS, (req, name) => req.get(name)],
    [FASTIFY, (request, name) => request.headers[name]],
    [HONO, (c, name) => c.req.header(name)],
    [HONO, (c, name) => c.req.header()[name]],
    [HONO, (c, name) => c.req.raw.headers.get(name)],
  ]) {
    test(`${framework.name}: a header that the handler reads as ${read} is part of its command`, async (t) => {
      const handler = saveThen((_write, _id, req) => ({ body: ["x-account", "authorization"].map((name) => read(req, name)) }));
      const setup = (routes) => {
        routes.put("/listed/:id", { ...ROUTE, commandHeaders: ["X-Account"] }, handler);
        routes.put("/ignored/:id", { ...ROUTE, ignore: ["X-Account"] }, handler);
        routes.put("/read/:id", { ...ROUTE, command: (body, req) => ({ ...body, account: read(req, "x-account") }) }, handler);
      };
      const { id, send } = await serve(t, { framework, handler, setup });
      for (const [name, first] of Object.entries({ sent: { "x-account": "a" }, absent: {} })) {
        const key = { ...CREATE, ...newKey() };
        const put = async (headers) => (await send("PUT", `/items/${name}-${id}`, { ...key, ...headers }, "{}")).result;
        const results = [await put(first), await put({ ...first, authorization: "a", "x-unread": "a" }), await put({ "x-account": "b" })];
        assert.deepEqual(results, ["200 created", "200 replayed", "422 fingerprint_conflict"], name);
      }

      for (const [path, expected] of [["listed", "422 fingerprint_conflict"], ["read", "422 fingerprint_conflict"], ["ignored", "200 replayed"]]) {
        const key = { ...CREATE, ...newKey() };
        const as = async (account) => (await send("PUT", `/${path}/${path}-${id}`, { ...key, "x-account": account }, "{}")).result;
        assert.deepEqual([await as("a"), await as("b")], ["200 created", expected], path);
      }
    });
  }

  for (const header of ["x-account", "x-card-token"]) {
    test(`an approval binds ${header} on every replica if the handler reads it`, async (t) => {
      const handler = saveThen((_write, _id, req) => ({ body: { length: req.headers[header].length } }));
      const { id, issuer, send, row } = await serve(t, { handler });
      const put = (send, headers, value) => send("PUT", `/items/${id}`, { ...CREATE, ...headers, [header]: value, "x-unread": randomUUID() }, "{}");
      const approving = (command) => issuer.approving({ ...issuer.held(), ...newKey() }, `item/${id}`, command);

      const askedAgain = await put(send, approving({}), "a");
      assert.deepEqual([askedAgain.result, await row()], ["409 approval_required", undefined]);
      const { command } = JSON.parse(askedAgain.text);
      assert.deepEqual([Object.keys(command.headers), command.headers[header] === "a"], [[header], header === "x-account"]);

      // From now on, the first request has the header.
      const approved = approving(command);
      const unapproved = Object.fromEntries(Object.entries(approved).filter(([name]) => name !== "ringfence-approval"));
      assert.deepEqual(JSON.parse((await put(send, unapproved, "a")).text).command, command);

      const replica = await serve(t, { handler, issuer });
      const results = [(await put(replica.send, approved, "b")).result, (await put(replica.send, approved, "a")).result];
      assert.deepEqual(results, ["409 approval_mismatch", "200 created"]);
      const restarted = await serve(t, { handler, issuer });
      const retries = [(await put(restarted.send, unapproved, "a")).result, (await put(restarted.send, unapproved, "b")).result];
      assert.deepEqual(retries, ["200 replayed", "422 fingerprint_conflict"]);
    });
  }

  test("only an approved effect stops at the read of such a header", async (t) => {
    const charged = [];
    const charge = (_claim, _command, req) => ({ body: charged.push(req.headers["x-account"]) });
    const setup = (routes) => routes.effect("POST", "/items/:id", { ...ROUTE, deadlineMs: 60_000 }, charge);
    const { id, issuer, send } = await serve(t, { setup });
    assert.equal((await send("POST", `/items/${id}`, { "x-account": "a" })).result, "200 created");

    const { command } = (await send("POST", `/items/${id}`, issuer.held())).json;
    const approved = issuer.approving({ ...issuer.held(), ...newKey() }, `item/${id}`, command);
    const stopped = await send("POST", `/items/${id}`, { ...approved, "x-account": "b" });
    assert.deepEqual([stopped.result, charged], ["409 outcome_unknown", ["a"]]);
  });

  test("an unusual spelling needs `textKeys`, but a stored write is still replayed", async (t) => {
    const setup = (routes) => routes.put("/v2/items/:id", { ...ROUTE, textKeys: true }, saveThen(() => ({})));
    const { send } = await serve(t, { setup });
    const key = { ...CREATE, ...newKey() };
    const rejected = await send("PUT", "/items/0815", key, "{}");
    assert.deepEqual([rejected.result, /`textKeys: true`/.test(rejected.text)], ["400 invalid_resource", true]);
    assert.equal((await send("PUT", "/v2/items/0815", key, "{}")).result, "200 created");
    assert.equal((await send("PUT", "/items/0815", key, "{}")).result, "200 replayed");
  });
}
