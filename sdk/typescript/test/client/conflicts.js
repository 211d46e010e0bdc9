// `retryOnConflict` outside a job, against scripted responses. The shared job scenarios run it against a real guard.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import {
  AlreadyWritten,
  gatewayFetch,
  guardFetch,
  InvalidRequest,
  LeaseLost,
  OutcomeUnknown,
  WriteRejected,
} from "ringfence";
import { observers } from "../../dist/job/observer.js";
import { expandPositions } from "../support/positions.js";
import { serve } from "../support/servers.js";
import { keep, mustNotRun, newRun, newScope, slotOn } from "./fixture.js";

const POSITION = "ringfence-read-position";
const PUT = { method: "PUT", body: "{}" };

const respond = (status, headers, body) => (response) => response.writeHead(status, headers).end(body);
const read = (text) => respond(200, { [POSITION]: expandPositions(text) });
const saved = respond(200, { "Ringfence-Outcome": "committed" }, "saved");
const problem = (status, error, members, headers) =>
  respond(
    status,
    { "Content-Type": "application/problem+json", ...headers },
    JSON.stringify({ error, ...members }),
  );
const changes = [{ resource: "doc/1", edits: [{ actor: "ann", columns: ["docs.text"] }] }];
const stale = problem(412, "stale_version", { resources: ["doc/1"], changes });
const busy = problem(503, "busy");
const lost = (response) => response.destroy();
const truncated = (response) =>
  response
    .writeHead(200, { "Ringfence-Outcome": "committed", "Content-Length": 9 })
    .write("cut", () => response.destroy());

/** Returns a lease, and a service that gives these responses in turn. It repeats the last one. */
async function setUp(t, ...script) {
  const { url, requests } = await keep(
    serve((_, response) => (script.length > 1 ? script.shift() : script[0])(response)),
  );
  const lease = await (await newRun(t)).lease(newScope());
  const sent = (name) =>
    requests.filter(({ method }) => method === "PUT").map(({ headers }) => headers[name]);
  const edit = async (fetch) => {
    await fetch(url);
    return (await fetch(url, PUT)).text();
  };
  return { lease, url, requests, sent, edit };
}

const withoutPauses = (t) => t.mock.method(Math, "random", () => 0);
const distinct = (values) => values.map((each) => [...new Set(values)].indexOf(each));

describe("retryOnConflict", () => {
  it("gives each try its own reads and writer, whether its function returns or throws", async (t) => {
    const { lease, url, sent } = await setUp(t, read("A1"), stale, read("A2"), busy, read("doc/1=A3"), saved);
    let tries = 0;
    const result = await lease.retryOnConflict(async (fetch) => {
      await guardFetch(fetch, { read: true })(url, { method: "POST" });
      const response = await fetch(url, PUT);
      if (++tries === 2) throw new Error("the write has failed");
      return response.text();
    });

    const parts = sent(POSITION).map((each) => each.split(",writer="));
    assert.equal(result, "saved");
    assert.deepEqual(
      parts.map(([positions]) => positions),
      ["A1", "A2", "A3,doc/1=A3,reads=checked"].map(expandPositions),
    );
    assert.deepEqual(distinct(parts.map(([, writer]) => writer)), [0, 1, 2]);
    assert.deepEqual(distinct(sent("idempotency-key")), [0, 1, 1]);
  });

  it("ends with the last rejection and its changes", async (t) => {
    withoutPauses(t);
    const { lease, edit, sent } = await setUp(
      t,
      ...Array(32)
        .fill([read("A1"), stale])
        .flat(),
    );
    const message = /412 stale_version in the last of 32 tries.*"ann" changed "docs.text"/;
    await assert.rejects(lease.retryOnConflict(edit), { name: "WriteRejected", status: 412, message });
    assert.equal(sent(POSITION).length, 32);
  });

  it("retries a write with its own ETag, and leaves any other rejection to the function", async (t) => {
    const { lease, url, sent } = await setUp(t, respond(200), stale, respond(200), respond(412));
    const response = await lease.retryOnConflict(async (fetch) => {
      await fetch(url);
      return fetch(url, { ...PUT, headers: { "If-Match": '"7"' } });
    });
    assert.deepEqual([response.status, sent(POSITION)], [412, [undefined, undefined]]);
  });

  it("resends a write whose response is lost, even after `busy`", async (t) => {
    withoutPauses(t);
    const inProgress = problem(409, "operation_in_progress");
    const { lease, edit, sent } = await setUp(
      t,
      read("A1"),
      lost,
      busy,
      respond(502),
      inProgress,
      truncated,
      saved,
    );
    assert.equal(await lease.retryOnConflict(edit), "saved");
    for (const name of [POSITION, "idempotency-key"])
      assert.deepEqual(distinct(sent(name)), Array(6).fill(0));
  });

  it("keeps the key of a lost write for its later tries, because a late send can still arrive", async (t) => {
    const { lease, edit, sent } = await setUp(
      t,
      read("A1"),
      lost,
      stale,
      read("A2"),
      stale,
      read("A3"),
      saved,
    );
    assert.equal(await lease.retryOnConflict(edit), "saved");
    assert.deepEqual(
      [distinct(sent(POSITION)), distinct(sent("idempotency-key"))],
      [
        [0, 0, 1, 2],
        [0, 0, 0, 0],
      ],
    );
  });

  for (const [name, response, count] of [
    ["eight resends are busy", busy, 9],
    ["a resend is rejected before its key is looked up", respond(401), 9],
  ])
    it(`leaves with an unknown outcome if ${name}`, async (t) => {
      withoutPauses(t);
      const { lease, edit, sent } = await setUp(t, read("A1"), lost, response);
      const error = await lease.retryOnConflict(edit).catch((error) => error);
      assert.ok(error instanceof OutcomeUnknown);
      assert.deepEqual(sent("idempotency-key"), Array(count).fill(error.key));
    });

  it("names what a write has created if its response was not stored", async (t) => {
    const created = { "Ringfence-Created": '["doc/7","*"]' };
    const tooLarge = problem(422, "answer_too_large", { state: "succeeded" }, created);
    const { lease, edit } = await setUp(t, read("A1"), lost, tooLarge);
    const error = await lease.retryOnConflict(edit).catch((error) => error);
    assert.ok(error instanceof AlreadyWritten);
    assert.deepEqual(error.created, ["doc/7"]);
  });

  it("sends one write, which may follow a rejected one", async (t) => {
    const { lease, url, sent } = await setUp(t, respond(400), saved);
    const escaped = await lease.retryOnConflict(async (fetch) => {
      const first = fetch(url, PUT);
      await assert.rejects(fetch(url, PUT), { name: "InvalidRequest", message: /is already writing/ });
      assert.equal((await first).status, 400);
      await fetch(url, PUT);
      await assert.rejects(fetch(url, PUT), /has already made a write/);
      return fetch;
    });
    await assert.rejects(escaped(url, PUT), /has returned/);
    assert.equal(sent(POSITION).length, 2);
  });

  it("retries a write that the function has not awaited", async (t) => {
    const { lease, url, sent } = await setUp(t, busy, saved);
    await lease.retryOnConflict((fetch) => void fetch(url, PUT));
    assert.equal(sent(POSITION).length, 2);
  });

  it("refuses what another try would repeat", async (t) => {
    const { lease, url, requests } = await setUp(t, saved);
    for (const work of [
      () => guardFetch(lease)(url, PUT),
      () => gatewayFetch(lease, { url })(url, PUT),
      () => lease.headers("key"),
      () => lease.retryOnConflict(mustNotRun),
      () => lease.once(slotOn(), mustNotRun)(),
    ])
      await assert.rejects(lease.retryOnConflict(work), {
        name: "InvalidRequest",
        message: /retryOnConflict/,
      });
    await lease.run.once(slotOn(), () => assert.rejects(lease.retryOnConflict(mustNotRun), InvalidRequest))();
    const inWritingTool = observers.run({ onWrite: mustNotRun }, () => lease.retryOnConflict(mustNotRun));
    await assert.rejects(inWritingTool, /an agent's writing tool/);
    assert.throws(() => guardFetch(fetch), /the source must be a lease/);
    assert.deepEqual(requests, []);
  });

  it("stops once the lease is lost", async (t) => {
    const { lease, edit, sent } = await setUp(t, read("A1"), stale);
    const losing = lease.retryOnConflict((fetch) => edit(fetch).then(() => lease.release()));
    await assert.rejects(losing, LeaseLost);
    assert.equal(sent(POSITION).length, 1);
  });

  it("resends after a gateway's `busy` that leaves the outcome unknown", async (t) => {
    const passedOn = problem(
      503,
      "busy",
      {},
      { "Ringfence-State": "unknown", "Ringfence-Operation": "op_1" },
    );
    const { lease, url, sent } = await setUp(t, passedOn, respond(200, { "Ringfence-Operation": "op_1" }));
    const response = await lease.retryOnConflict((fetch) => gatewayFetch(fetch, { url })("/doc", PUT));
    assert.deepEqual([response.status, distinct(sent("ringfence-call"))], [200, [0, 0]]);
  });

  it("names each try to a gateway, where a POST can be a read and a 412 can be final", async (t) => {
    const final = problem(412, "stale_version", {}, { "Ringfence-Conflict": "final" });
    const { lease, url, requests } = await setUp(
      t,
      respond(200),
      respond(200),
      stale,
      respond(200),
      respond(200),
      final,
    );
    const writing = lease.retryOnConflict(async (fetch) => {
      const gateway = gatewayFetch(fetch, { url });
      await Promise.all([1, 2].map(() => gateway("/search", { method: "POST" })));
      await gateway("/doc", PUT);
    });
    await assert.rejects(writing, WriteRejected);
    assert.deepEqual(distinct(requests.map(({ headers }) => headers["ringfence-call"])), [0, 0, 0, 1, 1, 1]);
  });
});

describe("a write after a restart of the guard's database", () => {
  it("waits for as long as the guard asks before it renews its grant", async (t) => {
    let readyAt;
    const { lease, url, sent } = await setUp(t, (response) => {
      const retry_after_ms = Math.ceil((readyAt ??= performance.now() + 1000) - performance.now());
      (retry_after_ms > 0 ? problem(503, "busy", { field: "grant", retry_after_ms }) : saved)(response);
    });
    assert.equal((await guardFetch(lease)(url, PUT)).status, 200);
    assert.deepEqual(distinct(sent("ringfence-grant")), [0, 1]);
  });
});
