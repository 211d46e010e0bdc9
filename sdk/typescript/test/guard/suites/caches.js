// A shared cache must keep the reads of people and agents apart, and must not store an agent's.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { RouteTable } from "ringfence/guard";
import { FRAMEWORKS } from "../support/frameworks.js";
import { serveNotes } from "../support/notes.js";
import { POSITION } from "../support/products.js";

const VARY = "Ringfence-Read, Want-Ringfence-Read-Position";
const CACHED = { vary: "Accept", "cache-control": "max-age=60", expires: "never", "x-accel-expires": "60" };
const AGENTS = [{ "ringfence-read": "true" }, { "want-ringfence-read-position": "true" }];

/** Each responds with the status in the path, and the headers of a page that can be cached. */
const PAGES = {
  Express: (req, res) => res.writeHead(Number(req.params.status), { ...CACHED, ...req.query }).end("{}"),
  Fastify: (request, reply) =>
    reply
      .code(Number(request.params.status))
      .headers({ ...CACHED, ...request.query })
      .send("{}"),
  Hono: (c) => c.body("{}", Number(c.req.param("status")), { ...CACHED, ...c.req.query() }),
};

const cachingOf = (headers) => Object.keys(CACHED).map((name) => headers[name]);

export default function caches() {
  for (const framework of FRAMEWORKS) {
    test(`${framework.name}: every read varies by its caller, and an agent's is not stored`, async (t) => {
      const setup = (_routes, _handler, app) => app.get("/pages/:status", PAGES[framework.name]);
      const { send } = await serveNotes(t, { framework, setup, route: { positions: true } });
      const get = async (path, headers) => (await send("GET", `/pages/${path}`, headers)).headers;

      for (const status of [200, 404]) {
        assert.deepEqual(cachingOf(await get(status)), [`Accept, ${VARY}`, "max-age=60", "never", "60"]);
        for (const agent of AGENTS) {
          const headers = await get(status, agent);
          assert.ok(headers[POSITION]);
          assert.deepEqual(cachingOf(headers), [
            `Accept, ${VARY}`,
            "no-store, no-transform",
            undefined,
            undefined,
          ]);
        }
      }
      assert.equal((await get("200?vary=*")).vary, "*");
    });

    test(`${framework.name}: only an agent gets the guard's ETag`, async (t) => {
      const { path, send } = await serveNotes(t, { framework, route: { positions: false } });
      const { headers: person } = await send("GET", path);
      assert.doesNotMatch(person.etag ?? "", /^"/);
      assert.deepEqual(
        [person["ringfence-version"], person.vary, person["cache-control"]],
        [undefined, VARY, undefined],
      );

      for (const agent of [...AGENTS, { "x-user": "bot" }]) {
        const { headers } = await send("GET", path, agent);
        assert.deepEqual(
          [headers.etag, headers.vary, headers["cache-control"]],
          [`"${headers["ringfence-version"]}"`, VARY, "no-store, no-transform"],
        );
      }
    });
  }

  test("node:http: only an agent gets the guard's ETag", async (t) => {
    const { etag, guard, id } = await serveNotes(t);
    const table = new RouteTable(guard);
    await assert.rejects(table.etag(`note/${id}`), /pass the response/);

    const server = createServer((req, res) => table.etag(`note/${id}`, res, req).then(() => res.end()));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const get = async (headers) =>
      (await fetch(`http://127.0.0.1:${server.address().port}`, { headers })).headers;
    const [person, agent] = [await get(), await get(AGENTS[0])];
    assert.deepEqual([person.get("etag"), person.get("vary")], [null, VARY]);
    assert.equal(agent.get("etag"), (await etag())["if-match"]);
  });
}
