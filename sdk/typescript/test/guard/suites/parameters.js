// A parameter stays in the fingerprint although the command has an equal value.
import assert from "node:assert/strict";
import { test } from "node:test";
import express from "express";
import { fingerprint } from "ringfence";
import { EXPRESS, FASTIFY } from "../support/frameworks.js";
import { postgres } from "../support/postgres.js";
import { PREVIEW, ROUTE, newKey, serve } from "../support/service.js";

const PAGES = { from: 1, to: 50 };
const SUBJECT = { tenant: "default", resource: "item/7", action: "save" };
const CONFLICT = "422 fingerprint_conflict";
const MISMATCH = "409 approval_mismatch";

/** Returns a `command` function that reads every parameter, as a validator would, and then calls `build`. */
const checking = (build) => (body, req) => build({ ...body }, { ...req.query, ...req.params });
const onlyBody = checking((body) => body);
const renaming = checking((body, { copies }) => ({ ...body, count: Number(copies) }));

/** The functions take the part of the URL after `/items/7`. */
async function printer(t, command, { body = PAGES, framework, setup, unguarded } = {}) {
  const route = { ...ROUTE, versioned: false, command };
  const handler = () => ({});
  setup ??= (routes) => routes.put("/items/:id/:copies", route, handler);
  const service = await serve(t, { framework, route, handler, setup, unguarded });
  const { issuer, send } = service;
  const key = newKey();
  const put = (rest, headers) => send("PUT", `/items/7${rest}`, { ...key, ...headers }, JSON.stringify(body));
  return {
    ...service,
    put,
    print: async (rest, headers) => (await put(rest, headers)).result,
    preview: async (rest) => (await put(rest, PREVIEW)).json.command,
    approve: (command) => ({
      ...issuer.grant(5, { scopes: [{ s: "item/**", m: "x", apr: ["*"] }] }),
      ...issuer.approval({
        ...SUBJECT,
        key: key["idempotency-key"],
        fingerprint: fingerprint({ ...SUBJECT, command }),
      }),
    }),
    /** Turns the record into that of an older guard. The deadline of an effect has passed. */
    storeAs: (command) =>
      postgres.pool.query(
        `UPDATE ringfence.operations SET fingerprint = $2, deadline_unix_ms = deadline_unix_ms * 0,
          headers = jsonb_path_query_array(headers, 'strict $[*] ? (@[0] != "ringfence-command")') WHERE key = $1`,
        [key["idempotency-key"], fingerprint({ ...SUBJECT, command })],
      ),
  };
}

const COINCIDENCES = {
  "the body": [onlyBody, "?copies=1", "?copies=50"],
  "the body, for a path parameter": [onlyBody, "/1", "/50"],
  "the body, for a new parameter": [onlyBody, "", "?copies=50"],
  "the body, for a dropped parameter": [onlyBody, "?copies=50", ""],
  "the body, for a list": [onlyBody, "?copies=1,50", "?copies=50,1"],
  "the body, for a repeated parameter": [onlyBody, "?copies=1", "?copies=1&copies=1"],
  "a boolean": [onlyBody, "", "?force=1", { color: true }],
  "a zero": [onlyBody, "", "?force", { margin: 0 }],
  "a nested member of its name": [onlyBody, "", "?copies=50", { limits: { copies: 50 } }],
  "two members of its name": [onlyBody, "/1", "/50", { a: { copies: 1 }, b: { copies: 50 } }],
  "a renamed member": [checking(({ from, to }) => [from, to]), "", "?copies=50"],
  "a constant": [checking(() => ({ min: 2, max: 9 })), "?copies=2", "?copies=9"],
  "another parameter": [checking((_, { tray }) => ({ tray })), "?tray=3", "?tray=3&copies=3"],
  "the resource's ID": [checking((_, { id }) => ({ id })), "", "?copies=7"],
};

export default function parameters() {
  for (const [name, [command, first, second, body]] of Object.entries(COINCIDENCES)) {
    test(`neither an approval nor a key covers a value that occurs in ${name}`, async (t) => {
      const { approve, errors, preview, print } = await printer(t, command, { body });
      const approval = approve(await preview(first));
      assert.equal(await print(second, approval), MISMATCH);
      assert.equal(await print(first, approval), "204 created");
      assert.equal(await print(second), CONFLICT);
      assert.equal(await print(first), "204 replayed");
      assert.deepEqual(errors, []);
    });
  }

  test("the parameter of a mount path is not taken for a constant", async (t) => {
    const route = { ...ROUTE, versioned: false, command: () => ({ from: "ann", to: "bob" }) };
    const router = express.Router();
    const setup = (routes, app) => {
      routes.under("", router).put("/:id", route, () => ({}));
      app.use("/items/7/:account", router);
    };
    // The declaration lacks the mount path, so only the list lets a request reach the route.
    const { print } = await printer(t, undefined, { setup, unguarded: ["PUT /items/7/{account}/7"] });
    assert.equal(await print("/ann/7"), "204 created");
    assert.equal(await print("/bob/7"), CONFLICT);
  });

  for (const framework of [EXPRESS, FASTIFY]) {
    test(`${framework.name} adds no parameter that the command has under its name`, async (t) => {
      const command = (body, { query, params }) =>
        Object.assign(body, {
          copies: Number(params.copies),
          options: { dryRun: query.dry_run === "1", tags: query.tags.split(",") },
        });
      const { approve, errors, print } = await printer(t, command, { framework });
      const approval = approve({ ...PAGES, copies: 50, options: { dryRun: true, tags: ["a", "b"] } });
      assert.equal(await print("/1?dry_run=1&tags=a,b", approval), MISMATCH);
      assert.equal(await print("/50?dry_run=1&tags=a,b", approval), "204 created");
      assert.deepEqual(errors, []);
    });

    test(`${framework.name} needs the approval of a renamed parameter under its own name`, async (t) => {
      const { approve, errors, print, put } = await printer(t, renaming, { framework });
      const short = approve({ ...PAGES, count: 50 });
      const rejected = await put("?copies=50", short);
      assert.deepEqual([rejected.result, /Ringfence-Preview/.test(rejected.text)], [MISMATCH, true]);

      const { command } = (await put("?copies=50", { "ringfence-grant": short["ringfence-grant"] })).json;
      assert.deepEqual(command, { body: { ...PAGES, count: 50 }, query: { copies: ["50"] } });
      const approval = approve(command);
      assert.equal(await print("?copies=1", approval), MISMATCH);
      assert.equal(await print("?copies=50", approval), "204 created");
      assert.equal(await print("?copies=50&tray=1", approval), CONFLICT);
      const { result, headers } = await put("?copies=50");
      assert.deepEqual([result, headers["ringfence-command"]], ["204 replayed", undefined]);
      assert.deepEqual(errors, []);
    });
  }

  test("the approval of a request without a parameter does not fit one with it", async (t) => {
    for (const [command, body] of [
      [checking(() => ({ limit: 50 })), PAGES],
      [(body, { query }) => ({ ...body, ...query }), { copies: "50" }],
    ]) {
      const { approve, preview, print } = await printer(t, command, { body });
      assert.equal(await print("?copies=50", approve(await preview(""))), MISMATCH);
      assert.equal(await print("?copies=50", approve(await preview("?copies=50"))), "204 created");
    }
  });

  test("the record of an older guard is replayed", async (t) => {
    for (const [command, stored] of [
      [onlyBody, PAGES],
      [renaming, { ...PAGES, count: 1 }],
    ]) {
      const { print, storeAs } = await printer(t, command);
      await print("?copies=1");
      await storeAs(stored);
      assert.equal(await print("?copies=1"), "204 replayed");
      assert.equal(await print("?copies=2"), CONFLICT);
    }
  });

  test("an older guard's unknown effect is recovered, unless its approval lacks the parameter", async (t) => {
    for (const [command, stored] of [
      [renaming, { ...PAGES, count: 1 }],
      [onlyBody, PAGES],
    ]) {
      const route = { ...ROUTE, command, deadlineMs: 60_000, lookUp: () => undefined };
      const handler = ({ inDoubt }) => ({ status: inDoubt ? 201 : 500 });
      const setup = (routes) => routes.effect("PUT", "/items/:id/:copies", route, handler);
      const { approve, print, storeAs } = await printer(t, command, { setup });
      assert.equal(await print("/1"), "409 outcome_unknown");
      await storeAs(stored);
      assert.equal(await print("/1", approve(stored)), CONFLICT);
      assert.deepEqual([await print("/1"), await print("/1")], ["201 created", "201 replayed"]);
    }
  });
}
