// Agents learn of a person's commits and effects, and a handler on another driver is not run again.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "../../support/wait.js";
import { FRAMEWORKS } from "../support/frameworks.js";
import { APPEND, EDIT, EFFECT, outside, serveHandler, serveNotes, transact } from "../support/notes.js";
import { newKey } from "../support/service.js";

const append = (db, id) => transact(db, (tx) => tx.query(APPEND, [id]));
const REFUSED = "403 action_not_permitted";

export default function people() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: a route that commits twice for a person refuses agents`, async (t) => {
      async function work(id, { commits }, db) {
        for (let count = 0; count < commits; count++) await append(db, id);
        await transact(db, (tx) => tx.query("SELECT"));
      }
      const setup = (routes, handler) => {
        routes.post("/moves/:id", { ...EDIT, versioned: false }, handler(work));
        routes.put("/moves/:id", { ...EDIT, versioned: false, atomic: false }, handler(work));
      };
      const { errors, id, lease, send, text } = await serveNotes(t, { framework, setup });
      const move = async (headers, commits, method = "POST") =>
        (await send(method, `/moves/${id}`, headers, { commits })).result;

      const earlier = lease();
      assert.deepEqual([await move({}, 1), await move(earlier, 1)], ["200 plain", "200 created"]);
      assert.equal(await move({}, 2), "200 plain");
      await until("the route is recorded", () => errors.some(({ message }) => /`atomic`/.test(message)));
      assert.deepEqual([await move(lease(), 2), await move(earlier, 1)], [REFUSED, "200 replayed"]);
      assert.deepEqual([await move(lease(), 2, "PUT"), await text(id)], ["200 created", "a!!!!!!"]);
    });

    test(`${framework.name}: a person's refund that changes no row is paid once`, async (t) => {
      let payments = 0;
      const setup = (routes, handler) => {
        const options = { ...EFFECT, businessKey: ({ ticket }) => ticket };
        const pay = handler(async () => ({ paid: ++payments }));
        routes.effect("POST", "/notes/:id/refund", options, pay);
      };
      const { lease, path, send } = await serveNotes(t, { framework, setup });
      const refund = (headers, body = {}) => send("POST", `${path}/refund`, headers, body);
      async function reader() {
        const { headers } = await send("GET", path, lease());
        return { ...lease(), "ringfence-read-position": headers["ringfence-read-position"] };
      }

      const agent = await reader();
      assert.equal((await refund({})).result, "200 plain");
      assert.equal((await refund(agent)).result, "412 stale_version");

      for (const [headers, body, result] of [
        [newKey(), {}, "200 replayed"],
        [{}, { ticket: "a" }, "200 reused"],
      ]) {
        const [first, again] = [await refund(headers, body), await refund(headers, body)];
        assert.deepEqual([again.result, again.json], [result, first.json]);
        assert.equal(again.headers["content-type"], first.headers["content-type"]);
        const other = await refund({ ...headers, cookie: "user=bob" }, body);
        assert.equal(other.result, "422 fingerprint_conflict");
      }
      assert.equal((await refund(await reader(), { ticket: "a" })).result, "422 fingerprint_conflict");
      assert.deepEqual([(await refund(await reader())).result, payments], ["200 created", 4]);
    });
  }

  test("a person's 4xx frees its key, and another failure keeps it", async (t) => {
    const statuses = [402, 502];
    const setup = (routes) =>
      routes.effect("POST", "/notes/:id/refund", EFFECT, (_req, res) =>
        res.status(statuses.shift()).json({}),
      );
    const { path, send } = await serveNotes(t, { setup });
    const key = newKey();
    for (const result of ["402 plain", "502 plain", "409 outcome_unknown"]) {
      assert.equal((await send("POST", `${path}/refund`, key, {})).result, result);
    }
  });

  test("an agent's second commit closes the route, also if it is rejected", async (t) => {
    const work = (db, id) =>
      append(db, id).then(() => db.query("UPDATE notes SET id = 'other' WHERE id = $1", [id]));
    const { edit } = await serveHandler(t, work);
    assert.equal((await edit("agent")).outcome, "409 outcome_unknown: a!");
    assert.equal((await edit("agent")).outcome, `${REFUSED}: a!`);
  });

  test("a handler that writes through another driver has an unknown outcome", async (t) => {
    // A statement outside the request's context is not tagged, like one of postgres.js.
    const untagged = (...query) => outside(() => service.guard.engine.pool.query(...query));
    const WORK = {
      own: (req) => untagged(APPEND, [req.params.id]),
      "own after a read": (req) => service.guard.engine.pool.query("SELECT").then(() => WORK.own(req)),
      other: (req) => untagged("INSERT INTO notes VALUES (gen_random_uuid(), $1)", [req.params.id]),
      nothing() {},
      "nothing after a wait": () => sleep(5),
    };
    const calls = [];
    const setup = (routes) =>
      routes.post("/notes/:id", { ...EDIT, versioned: false }, async (req, res) => {
        calls.push(req.body.work);
        await WORK[req.body.work](req);
        res.json({});
      });
    const service = await serveNotes(t, { setup });

    for (const work of Object.keys(WORK)) {
      const headers = service.lease();
      const send = async () => (await service.send("POST", service.path, headers, { work })).result;
      const results = work.startsWith("nothing")
        ? ["200 created", "200 replayed"]
        : Array(2).fill("409 outcome_unknown");
      assert.deepEqual([await send(), await send()], results, work);
    }
    assert.deepEqual(calls, Object.keys(WORK));
    assert.match(service.errors[0].message, /supports `pg`/);
  });
}
