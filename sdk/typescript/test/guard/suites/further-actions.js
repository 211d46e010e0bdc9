// A route's `furtherActions`, `addActions` and `covers`. tests/e2e/guard/protected_tables has their rules in the database.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Rejection } from "ringfence/guard";
import { furtherOf } from "../../../dist/guard/route/further.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { serveNotes } from "../support/notes.js";
import { CREATE, PREVIEW, ROUTE, newKey, save, serve } from "../support/service.js";

const LARGE = { furtherActions: ["large"], addActions: ({ cents }) => (cents > 100 ? ["large"] : []) };
const fail = () => assert.fail("the function was called");
const under = (...rules) => ({
  scopes: [{ s: "item/**", m: "x", apr: ["*"] }],
  rules: rules.map(([s, action]) => ({ s, a: [action], apr: true })),
  denials: true,
});

export default function furtherActions() {
  test("invalid declarations", async (t) => {
    const { routes } = await serve(t);
    for (const [options, message] of [
      [{ ...LARGE, furtherActions: ["large", "Create"] }, /`create` cannot be a further action/],
      [{ ...LARGE, furtherActions: ["*"] }, /takes up to 16 names/],
      [{ ...LARGE, furtherActions: ["save"] }, /own action/],
      [{ ...LARGE, furtherActions: "large" }, /wrong type/],
      [{ furtherActions: ["large"] }, /need each other/],
      [{ addActions: fail }, /need each other/],
      [{ covers: "port/**" }, /wrong type/],
      [{ covers: ["**"] }, /invalid scope/],
      [{ covers: ["port/*"], escape: true }, /invalid scope/],
      [{ covers: ["account/{to.id}"] }, /invalid scope/],
    ]) {
      assert.throws(() => routes.post("/items/:id", { ...ROUTE, ...options }, save), message);
    }
  });

  test("templates are filled in and never widened", async () => {
    async function scope(template, command, params, escape = true) {
      const { further, failure } = await furtherOf({ covers: [template], escape }, { params }, command);
      return failure?.code ?? further.covers.join();
    }
    assert.equal(await scope("port/**", null), "port/**");
    assert.equal(await scope("account/{to}/**", { to: 7 }), "account/7/**");
    assert.equal(await scope("account/{to}", { to: 7 }, { to: "a" }), "account/a");
    assert.equal(await scope("file/{path}", null, { path: ["a b", "c"] }), "file/a~20b/c");
    assert.equal(await scope("account/{to}", { to: "**" }), "account/~2a~2a");
    assert.equal(await scope("account/{to}", { to: "**" }, {}, false), "invalid_resource");
    assert.equal(await scope("file/{path}/**", null, { path: ["", ""] }), "invalid_field");
    for (const to of ["", ".", "/", "a/**", null, true, 1.5, ["a"], {}])
      assert.equal(await scope("account/{to}/**", { to }), "invalid_field");
    for (const command of [{}, null, ["to"]])
      assert.equal(await scope("account/{to}", command), "invalid_field");
  });

  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a rejection and a preview describe the claim`, async (t) => {
      const { issuer, put, row } = await serve(t, { framework, route: { ...LARGE, covers: ["item/{to}"] } });
      const headers = { ...CREATE, ...issuer.grant(5, under(["item/**", "large"], ["item/0", "save"])) };
      const send = (cents, to, extra) => put({ ...headers, ...extra }, JSON.stringify({ cents, to }));
      const claim = ({ json }) => [
        (json.refused ?? json).error,
        json.action,
        json.further_actions,
        json.covers,
      ];

      for (const extra of [{}, PREVIEW])
        assert.deepEqual(claim(await send(101, "a", extra)), [
          "approval_required",
          "save",
          ["large"],
          ["item/a"],
        ]);
      assert.deepEqual(claim(await send(100, 0)), ["approval_required", "save", undefined, ["item/0"]]);
      assert.equal(await row(), undefined);
      assert.equal((await send(100, "a")).result, "200 created");
    });
  }

  for (const path of ["/items", "/effects"]) {
    test(`${path}: a failure rejects a new write and replays a finished one`, async (t) => {
      let add;
      let calls = 0;
      const route = { ...LARGE, addActions: () => add(), covers: ["item/{to}"] };
      const handler = () => ({ body: ++calls });
      const effect = { resource: "item/{id}", action: "save", deadlineMs: 60_000, ...route };
      const setup = (routes) => routes.effect("PUT", "/effects/:id", effect, handler);
      const { id, issuer, send } = await serve(t, { route: { ...route, versioned: false }, handler, setup });
      const key = newKey();
      async function result(addActions, body = { to: 1 }, headers = {}) {
        add = addActions;
        return (await send("PUT", `${path}/${id}`, { ...key, ...headers }, JSON.stringify(body))).result;
      }

      assert.equal(await result(fail), "400 invalid_field");
      assert.equal(await result(() => Promise.reject(new Error("late"))), "400 invalid_field");
      assert.equal(
        await result(fail, undefined, issuer.grant(5, under(["item/**", "save"]))),
        "400 invalid_field",
      );
      assert.equal(await result(() => [], {}), "400 invalid_field");
      const reject = () => Promise.reject(new Rejection("invariant_violated", "too large"));
      assert.equal(await result(reject), "422 invariant_violated");
      for (const returned of [["other"], "large", undefined, [1], { large: false }])
        assert.equal(await result(() => returned), "403 forbidden");
      assert.equal(calls, 0);

      assert.equal(await result(() => new Set(["large"])), "200 created");
      assert.equal(await result(fail), "200 replayed");
      assert.equal(await result(fail, { to: 2 }), "422 fingerprint_conflict");
      assert.equal(calls, 1);
    });
  }

  test("a person's write does not call the function", async (t) => {
    const { agent, etag, id, person, text } = await serveNotes(t, { route: { ...LARGE, addActions: fail } });
    assert.equal((await person()).result, "200 plain");
    assert.deepEqual([(await agent(await etag())).result, await text(id)], ["400 invalid_field", "person"]);
  });
}
