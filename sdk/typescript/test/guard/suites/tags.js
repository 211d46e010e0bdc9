// An agent's change outside its guarded write fails, and that of a person or of a background task does not.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { test } from "node:test";
import Bluebird from "bluebird";
import Bluebird2 from "bluebird2";
import Bluebird34 from "bluebird34";
import express4 from "express4";
import pg from "pg";
import { until } from "../../support/wait.js";
import { EXPRESS, FRAMEWORKS } from "../support/frameworks.js";
import { APPEND, EDIT, UPDATE, notesPool, serveHandler, serveNotes, withClient } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { PREVIEW, newKey } from "../support/service.js";

const OUTSIDE = /an agent's request tried to change note\/\S+ outside a guarded write/;
const BOT = { "x-user": "bot" };
const ignore = () => {};

/** Each appends to a note through a pool. */
const HELPERS = {
  "a prepared statement": (pool, id) => pool.query({ name: "append", text: APPEND, values: [id] }),
  "a template with accessors": (pool, id) =>
    pool.query(
      Object.create(
        Object.defineProperties({}, { text: { get: () => APPEND }, values: { get: () => [id] } }),
      ),
    ),
  "a statement in a callback": (pool, id) =>
    new Promise((resolve) => pool.query("SELECT", () => resolve(pool.query(APPEND, [id])))),
  async "a query object"(pool, id) {
    const client = await pool.connect();
    await once(client.query(new pg.Query(APPEND, [id])), "end").finally(() => client.release());
  },
};

const newPool = async (settings) => postgres.connect({ ...(await notesPool()).options, ...settings });

/** Adds an undeclared route that responds with the result of `work(request)`, or with the message of its error. */
function addRoute(framework, app, method, path, work) {
  const result = (request) =>
    work(request).then(
      () => "saved",
      (error) => error.message,
    );
  const handlers = {
    Express: (req, res) => void result(req).then((text) => res.json({ text })),
    Fastify: async (request) => ({ text: await result(request) }),
    Hono: async (c) => c.json({ text: await result(c) }),
  };
  app[method](path, handlers[framework.name]);
}

/** Adds a route that leaves the error of `work` to the framework. */
function addGet(framework, app, path, work) {
  const handlers = {
    Express: (_req, res, next) => void work().then(() => res.json({}), next),
    Fastify: () => work().then(() => ({})),
    Hono: (c) => work().then(() => c.json({})),
  };
  app.get(path, handlers[framework.name]);
}

export default function tags() {
  for (const [name, append] of Object.entries(HELPERS)) {
    test(`${name} on a second connection fails an agent's write, even if it is caught`, async (t) => {
      const pool = await newPool({ max: 1 });
      const { edit } = await serveHandler(t, (_db, id) => append(pool, id).then(ignore, ignore));
      assert.equal((await edit("person")).outcome, "200 plain: a!");
      const { outcome, json } = await edit("agent");
      assert.deepEqual([outcome, OUTSIDE.test(json.detail)], ["500 unhandled: a!", true]);
      assert.equal((await edit("person")).outcome, "200 plain: a!!");
    });
  }

  test("a prepared statement can be called by its name alone, whichever caller has prepared it", async (t) => {
    const client = await (await newPool()).connect();
    t.after(() => client.release());
    let text = "SELECT current_query() AS sent";
    async function work() {
      const { rows } = await client.query({ name: "sent", text });
      text = undefined;
      return rows[0].sent.includes("ringfence:agent");
    }
    const { edit } = await serveHandler(t, work);
    const results = [await edit("agent"), await edit("person"), await edit("agent")];
    assert.deepEqual(
      results.map(({ json }) => json),
      [true, false, true],
    );
  });

  test("a helper may read, and write unprotected tables, on a second connection", async (t) => {
    const pool = await newPool();
    await pool.query("CREATE TABLE visits (note text)");
    const { edit } = await serveHandler(t, async (db, id) => {
      await db.query(UPDATE, [id, "agent"]);
      await pool.query("INSERT INTO visits SELECT id FROM notes WHERE id = $1", [id]);
    });
    assert.equal((await edit("agent")).outcome, "200 created: agent");
    assert.equal((await pool.query("TABLE visits")).rowCount, 1);
  });

  test("a helper that waits for its own request's row is an error with the cause, and not `busy`", async (t) => {
    const pool = await newPool({ options: "-c deadlock_timeout=50" });
    const { edit } = await serveHandler(t, async (db, id) => {
      await db.query(APPEND, [id]);
      await pool.query(APPEND, [id]);
    });
    const { outcome, json } = await edit("agent");
    assert.equal(outcome, "500 unhandled: a");
    assert.match(json.detail, /second connection.*`guard.db`/);
  });

  test("a busy pool hands a connection over without its tag", async (t) => {
    const pool = await newPool({ max: 1 });
    let next;
    const { edit } = await serveHandler(
      t,
      async (_db, id, { waits }) => {
        if (waits) return void (await pool.query(APPEND, [id]));
        let waiting;
        await withClient(pool, () => {
          waiting = edit(next, { waits: true });
          return until("the other request waits", () => pool.waitingCount > 0);
        });
        return [(await waiting).outcome];
      },
      { route: { versioned: false } },
    );

    next = "agent";
    assert.deepEqual((await edit("person")).json, ["500 unhandled: a"]);
    next = "person";
    // The person's edit conflicts with the agent's request.
    assert.equal((await edit("agent")).outcome, "503 busy: a!");
  });

  for (const [version, Library] of Object.entries({ 2.11: Bluebird2, 3.4: Bluebird34, 3.7: Bluebird })) {
    test(`Bluebird ${version} runs each callback with the tag of its own request`, async (t) => {
      const pool = await notesPool();
      const ways = [
        (together, write) => together.then(write),
        (together, write) => Library.map([together], write),
        (together, write) => Library.resolve([together]).each(write),
        (together, write) => Library.join(together, together, write),
        Library.coroutine(function* (together, write) {
          yield together;
          return yield write();
        }),
      ];
      let way, together, resume;
      let arrivals = 0;
      function append() {
        // The second request schedules the callbacks of both.
        if (++arrivals % 2 === 1) together = new Library((resolve) => (resume = resolve));
        else setImmediate(resume);
        return way(together, () => pool.query(APPEND, [id]));
      }
      const setup = (_routes, _handler, app) => addRoute(EXPRESS, app, "get", "/touch", append);
      const { id, send, text } = await serveNotes(t, { setup });

      for (way of ways) {
        const [agent, person] = await Promise.all([send("GET", "/touch", BOT), send("GET", "/touch")]);
        assert.match(agent.json.text, OUTSIDE, String(way));
        assert.equal(person.json.text, "saved", String(way));
      }
      assert.equal(await text(id), "a!!!!!");
    });
  }

  test("a preview and `prepare` cannot write past the checks", async (t) => {
    const pool = await notesPool();
    const previewed = await serveHandler(t, (_db, id) => pool.query(APPEND, [id]), {
      route: { previews: true },
    });
    assert.equal((await previewed.edit("agent", {}, PREVIEW)).outcome, "500 unhandled: a");

    const prepare = (db, req) => db.query(APPEND, [req.params.id]);
    const { edit, errors } = await serveHandler(t, ignore, { prepare });
    assert.equal((await edit("agent")).outcome, "500 internal: a");
    assert.match(errors[0].cause.message, OUTSIDE);
  });

  test("a handler that saves nothing succeeds, and conflicts with a person's edit", async (t) => {
    const edits = [];
    const { edit, id, sql } = await serveHandler(t, async () => void (await edits.pop()?.()));
    const key = newKey();
    for (const outcome of ["created", "replayed"])
      assert.equal((await edit("agent", {}, key)).outcome, `200 ${outcome}: a`);

    edits.push(() => sql(APPEND, id));
    assert.equal((await edit("agent")).outcome, "412 stale_version: a!");
    assert.equal((await edit("agent")).outcome, "200 created: a!");
  });

  for (const framework of [...FRAMEWORKS, { ...EXPRESS, create: express4, title: "Express 4" }]) {
    const title = framework.title ?? framework.name;

    test(`${title}: an agent's GET cannot write, unlike a listed route and a task after the response`, async (t) => {
      const pool = await notesPool();
      let later;
      const append = () => ((later = AsyncResource.bind(() => pool.query(APPEND, [id]))), later());
      const setup = (_routes, _handler, app) => {
        addRoute(framework, app, "get", "/touch", append);
        addRoute(framework, app, "post", "/login", append);
      };
      // Only the framework's request shows this agent.
      const agent = (request) => (request.query ?? request.req.query()).account;
      const { id, send, text } = await serveNotes(t, { framework, setup, agent, unguarded: ["POST /login"] });
      const result = async (...call) => (await send(...call)).json.text;

      assert.match(await result("GET", "/touch", { "ringfence-read": "true" }), OUTSIDE);
      assert.match(await result("GET", "/touch", { "want-ringfence-read-position": "true" }), OUTSIDE);
      assert.match(await result("GET", "/touch?account=bot"), OUTSIDE);
      assert.equal(await text(id), "a");

      await later();
      assert.deepEqual(
        [await result("GET", "/touch"), await result("POST", "/login?account=bot", {}, {})],
        ["saved", "saved"],
      );
      assert.equal(await text(id), "a!!!");
    });

    test(`${title}: a GET that fails on its change tells an agent the remedy`, async (t) => {
      const pool = await notesPool();
      const setup = (_routes, _handler, app) => {
        for (const path of ["/touch", "/listed"])
          addGet(framework, app, path, () => pool.query(APPEND, [id]));
        addGet(framework, app, "/broken", () => pool.query("SELECT 1 / 0"));
      };
      const { id, send, text } = await serveNotes(t, { framework, setup, unguarded: ["GET /listed"] });

      const { result, json } = await send("GET", "/touch?page=1", BOT);
      assert.deepEqual([result, json.field, await text(id)], ["403 forbidden", "route", "a"]);
      assert.match(json.detail, /^GET \/touch changes a protected row.*`unguarded`/);
      assert.equal((await send("GET", "/broken", BOT)).result, "500 unhandled");

      await send("GET", "/listed", BOT);
      await send("GET", "/touch");
      assert.equal(await text(id), "a!!");
    });

    test(`${title}: middleware cannot write before an agent's guarded write`, async (t) => {
      const pool = await notesPool();
      const messages = [];
      const before = () => pool.query(APPEND, [id]).catch(({ message }) => messages.push(message));
      const work = ignore;
      const { agent, id, person, text } = await serveNotes(t, {
        framework,
        before,
        work,
        route: { versioned: false },
      });
      assert.deepEqual([(await agent()).result, (await person()).result], ["200 created", "200 plain"]);
      assert.deepEqual([await text(id), messages.map((each) => OUTSIDE.test(each))], ["a!", [true]]);
    });
  }

  test("a task of the handler can write once the guard has committed", async (t) => {
    const pool = await notesPool();
    let task;
    const handler = (req, res) => {
      task = once(res, "finish").then(() => pool.query(APPEND, [req.params.id]));
      res.json({});
    };
    const setup = (routes) => routes.post("/notes/:id", { ...EDIT, versioned: false }, handler);
    const { id, lease, path, send, text } = await serveNotes(t, { setup });
    assert.equal((await send("POST", path, lease(), {})).result, "200 created");
    await task;
    assert.equal(await text(id), "a!");
  });

  test("a message on an upgraded connection has the tag of its handshake", async (t) => {
    const [pool, { id, text }] = [await notesPool(), await serveNotes(t)];
    // This is how `ws` takes a connection, without any framework.
    const server = createServer().on("upgrade", (_request, socket) => {
      socket.write("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
      socket.on("data", async () => socket.end(await pool.query(APPEND, [id]).then(() => "saved", String)));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());

    async function sendMessage(own) {
      const headers = { connection: "upgrade", upgrade: "websocket", ...own };
      const [, socket] = await once(
        request({ host: "127.0.0.1", port: server.address().port, headers }).end(),
        "upgrade",
      );
      socket.write("append");
      return (await socket.toArray()).join("");
    }
    assert.match(await sendMessage(BOT), OUTSIDE);
    assert.deepEqual([await sendMessage(), await text(id)], ["saved", "a!"]);
  });
}
