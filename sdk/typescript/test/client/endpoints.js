// `read` as a function, against scripted responses. tests/e2e/jobs/endpoints has real clients and a real guard.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { describe, it } from "node:test";
import { guardFetch } from "ringfence";
import { expandPositions } from "../support/positions.js";
import { serve } from "../support/servers.js";
import { client, keep, newRun, newScope } from "./fixture.js";

const POSITION = "ringfence-read-position";
const post = (body) => ({ method: "POST", body });
const read = ({ body }) => body === "query";

/** Returns a service that takes the body `query` for a read, and the headers of its writes. */
async function newService() {
  const { url, requests } = await keep(
    serve(({ body }, response) => {
      const headers =
        body === "query" ? { [POSITION]: expandPositions("A1") } : { "Ringfence-Outcome": "created" };
      response.writeHead(200, headers).end();
    }),
  );
  const writes = () => requests.filter(({ body }) => body !== "query").map(({ headers }) => headers);
  const writers = () => writes().map((headers) => headers[POSITION].split(",writer=")[1]);
  return { url, requests, writes, writers };
}

async function setUp(t, options) {
  const lease = await (await newRun(t)).lease(newScope());
  return { lease, send: guardFetch(lease, { read, ...options }), ...(await newService()) };
}

describe("a function for `read`", () => {
  it("decides for each form of a body", async (t) => {
    const { send, url, requests } = await setUp(t);
    for (const body of ["query", "mutation"]) {
      await send(url, post(body));
      await send(new Request(url, post(body)));
      await send(url, post(new Blob([body])));
    }
    assert.deepEqual(
      requests.map(({ body, headers }) => [body, "ringfence-grant" in headers, "idempotency-key" in headers]),
      [...Array(3).fill(["query", false, false]), ...Array(3).fill(["mutation", true, true])],
    );
  });

  it("makes a write of a request that it cannot classify", async (t) => {
    t.mock.method(process, "emitWarning", () => {});
    for (const read of [assert.fail, async () => true]) {
      const { send, url, requests } = await setUp(t, { read });
      await send(url, post("query"));
      assert.ok(requests[0].headers["ringfence-grant"]);
    }
  });

  it("keeps a step open for a write that it has not classified yet", async () => {
    const [{ url, writes }, scope] = [await newService(), newScope()];
    await client.take(await client.assignJob(scope, scope), async (job) => {
      const send = guardFetch(job, { read });
      await job.step("write", undefined, () => void send(new Request(url, post("mutation"))));
      assert.equal(writes().filter((headers) => headers["idempotency-key"]).length, 1);
    });
  });

  it("refuses a write that outlives its `retryOnConflict`, and reports one that has lost its context", async (t) => {
    const { lease, send, url, writes } = await setUp(t);
    const mutate = () => send(url, post("mutation"));
    const late = await lease.retryOnConflict(() => AsyncResource.bind(mutate));
    await assert.rejects(late(), /has returned/);
    assert.equal(writes().length, 0);

    const [warn, queued] = [t.mock.method(process, "emitWarning", () => {}), AsyncResource.bind(mutate)];
    await lease.retryOnConflict(queued);
    assert.match(warn.mock.calls.map((call) => call.arguments[0]).join("\n"), /has made no request/);
  });

  it("gives one task one writer ID, however often it queries", async (t) => {
    const { send, url, writers } = await setUp(t);
    for (const body of ["query", "query", "mutation", "mutation", "query", "query", "mutation"])
      await send(url, post(body));
    assert.match(writers()[0], /^\w+$/);
    assert.equal(new Set(writers()).size, 1);
  });

  it("withholds that ID from a task whose query precedes another's mutation, until it queries again", async (t) => {
    const { send, url, writers } = await setUp(t);
    const task = async (turn, bodies) => {
      await Promise.resolve();
      await send(url, post("query"));
      await turn;
      for (const body of bodies) await send(url, post(body));
    };
    const first = Promise.withResolvers();
    await Promise.all([
      task(undefined, ["mutation"]).then(first.resolve),
      task(first.promise, ["mutation", "mutation", "query", "mutation"]),
    ]);
    assert.match(writers()[0], /^\w+$/);
    assert.deepEqual(writers().slice(1), [undefined, undefined, writers()[0]]);
  });
});
