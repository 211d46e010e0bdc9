import assert from "node:assert/strict";
import { describe, it } from "node:test";
import ky from "ky";
import { gatewayFetch, guardFetch } from "ringfence";
import { proxy, serve } from "../support/servers.js";
import {
  creation,
  json,
  keep,
  membersUrl,
  newRun,
  newScope,
  service,
  shouldRetry,
  versionOf,
} from "./fixture.js";

const retry = { limit: 3, delay: () => 0, shouldRetry };
const needsKey = { name: "InvalidRequest", code: "idempotency_key_missing" };
const lost = { name: "OutcomeUnknown" };

/** Starts a target that plays `script` and then succeeds. `keys` numbers the keys that it has received. */
async function target(t, ...script) {
  const run = await newRun(t);
  const lease = await run.lease(newScope());
  const { url, requests } = await keep(
    serve((_, response) => {
      const step = script.shift() ?? 200;
      if (step === "lose") response.destroy();
      else if (typeof step === "function") step(response);
      else response.writeHead(...[step].flat()).end();
    }),
  );
  const keys = () => {
    const all = requests.map(({ headers }) => headers["idempotency-key"]);
    return all.map((key) => [...new Set(all)].indexOf(key) + 1);
  };
  const put = () => ky.put(url, { fetch: guardFetch(lease), json: {}, retry, timeout: false });
  return { run, lease, url, keys, put, send: (init, path = "") => guardFetch(lease)(url + path, init) };
}

describe("a write without a key", { concurrency: 4, timeout: 120_000 }, () => {
  it("is replayed by a guard when ky retries it", async (t) => {
    const scope = newScope();
    const fetch = guardFetch(await (await newRun(t)).lease(scope));
    const lossy = await keep(proxy(service, () => lossy.requests.length === 1));
    const response = await ky(membersUrl(scope, lossy.url), { ...creation(), fetch, retry, timeout: false });
    assert.equal(response.headers.get("Idempotency-Replayed"), "true");
    assert.equal(await versionOf(scope), '"1"');
  });

  it("stays apart from equal writes that are concurrent", async (t) => {
    const { put, keys } = await target(t, "lose", "lose");
    await Promise.all([put(), put(), put()]);
    assert.deepEqual([keys().length, Math.max(...keys())], [5, 3]);
  });

  it("keeps its key after an abort, despite another boundary and retry counter", async (t) => {
    const [controller, body] = [new AbortController(), new FormData()];
    const { send, keys } = await target(t, () => controller.abort());
    body.set("title", "disk full");
    await assert.rejects(send({ method: "POST", body, signal: controller.signal }), lost);
    await send({ method: "POST", body, headers: { "X-Retry-Count": "1" } });
    assert.deepEqual(keys(), [1, 1]);
  });

  for (const header of ["Ringfence-Outcome", "Ringfence-Operation"])
    it(`keeps its key if the body of a success with ${header} is cut off`, async (t) => {
      const cut = (response) =>
        response.writeHead(200, { [header]: "x" }).write("{", () => response.destroy());
      const { lease, url, keys } = await target(t, cut);
      const fetch = header === "Ringfence-Outcome" ? guardFetch(lease) : gatewayFetch(lease, { url });
      const pay = async () => (await fetch(url, json("POST", 5))).text();
      await assert.rejects(pay(), lost);
      await pay();
      await pay();
      assert.deepEqual(keys(), [1, 1, 2]);
    });

  for (const [type, bytes] of [
    ["text/event-stream", 1],
    ["application/zip", 2 << 20],
  ])
    it(`returns a gateway's long ${type} before it has ended`, async (t) => {
      const begun = Promise.withResolvers();
      const { lease, url } = await target(t, (response) => {
        response
          .writeHead(200, { "Ringfence-Operation": "op_1", "Content-Type": type })
          .write(Buffer.alloc(bytes));
        begun.resolve(response);
      });
      const response = await gatewayFetch(lease, { url })(url, json("POST", 5));
      (await begun.promise).end("!");
      assert.equal((await response.bytes()).length, bytes + 1);
    });

  it("does not pass its key to another write or a preview, and keeps it if they have no effect", async (t) => {
    const { send, keys } = await target(t, "lose", 400, 404, 412);
    await assert.rejects(send(json("POST", 5)), lost);
    await send(json("POST", 500));
    await send(json("POST", 5), "/?to=bob");
    await send(json("POST", 5, { "If-Match": '"2"' }));
    await send(json("POST", 5, { "Ringfence-Preview": "true" }));
    await send(json("POST", 5));
    assert.deepEqual(keys(), [1, 2, 3, 4, 5, 1]);
  });

  for (const method of ["POST", "PUT"])
    it(`is neither retried nor replaced by an equal ${method} for another tenant`, async (t) => {
      const { send, keys } = await target(t, "lose", "lose");
      const write = (tenant, token) => send(json(method, 5, { "X-Tenant-Id": tenant, Authorization: token }));
      await assert.rejects(write("a", "first"), lost);
      await assert.rejects(write("b", "first"), lost);
      await write("b", "second");
      await write("c", "second");
      await assert.rejects(write("a", "second"), needsKey);
      assert.deepEqual(keys(), [1, 2, 2, 3]);
    });

  for (const header of ["X-Region", "X-Shard"])
    it(`is not sent with another ${header} until it is settled`, async (t) => {
      const { send, keys } = await target(t, "lose");
      const write = (location) => send(json("POST", 5, { [header]: location }));
      await assert.rejects(write("1"), lost);
      await assert.rejects(write("2"), needsKey);
      for (const location of "12") await write(location);
      assert.deepEqual(keys(), [1, 1, 2]);
    });

  it("is not sent under a later lease, but its own lease can still retry it", async (t) => {
    const { run, url, send, keys } = await target(t, "lose");
    await assert.rejects(send(json("POST", 5)), lost);
    const later = await run.lease(newScope());
    for (const fetch of [guardFetch(later), gatewayFetch(later, { url }), gatewayFetch(run, { url })])
      await assert.rejects(fetch(url, json("POST", 5)), needsKey);
    await send(json("POST", 5));
    assert.deepEqual(keys(), [1, 1]);
  });

  it("is not sent after a write with the lease's headers", async (t) => {
    const { lease, url, send } = await target(t, "lose");
    await assert.rejects(send(json("POST", "stop")), lost);
    await fetch(url, json("POST", "start", lease.headers("own")));
    await assert.rejects(send(json("POST", "stop")), needsKey);
  });

  it("can be retried after it failed together with another", async (t) => {
    const { send, keys } = await target(t, 502, 502);
    await Promise.all([5, 6].map((body) => send(json("POST", body))));
    for (const body of [5, 6]) await send(json("POST", body));
    assert.deepEqual(keys().sort(), [1, 1, 2, 2]);
  });
});
