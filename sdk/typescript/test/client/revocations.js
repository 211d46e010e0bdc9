import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { forward, serve } from "../support/servers.js";
import { until } from "../support/wait.js";
import { client, cluster, keep, newScope, throughProxy, token } from "./fixture.js";

const PATH = "/v1/revocations";
/** Neither a renewal nor the reconnect of a silent stream comes before the deadline of `lost`. */
const LONG = { ttlMs: 600_000 };

const assign = (scope = newScope()) => client.assignJob(scope, scope, { workers: ["*"] });
const revoke = ({ id, fence }) => client.revokeLease(id, fence, "test");
const lost = (lease) => until("the worker learns of the revocation", () => lease.reason, 30_000);
const credentials = (requests) => requests.map(({ headers }) => headers.authorization.split(" ")[1]);

/** Takes a new job, and holds it until it is lost. */
async function hold(worker) {
  const id = await assign();
  return new Promise((resolve, reject) => {
    const work = (lease) =>
      new Promise((stop) => {
        lease.signal.addEventListener("abort", stop);
        resolve(lease);
      });
    worker.take(id, LONG, work).catch(reject);
  });
}

/** Returns a worker whose streams carry only what the test writes, like those of a node that has restarted. */
async function withScriptedStreams(intercept) {
  const streams = [];
  const { url } = await keep(
    serve((request, response) => {
      if (request.path !== PATH) return forward(cluster.urls[0], request, response, intercept);
      streams.push(response.setHeader("Content-Type", "text/event-stream"));
    }),
  );
  const stream = (number) => until("the worker requests a stream", () => streams[number]);
  return { worker: cluster.connect({ url, token }), stream };
}

function publish(stream, ids) {
  stream.write(`data: ${JSON.stringify(ids.map((lease) => ({ lease, reason: "revoked" })))}\n\n`);
}

describe("a client's jobs", () => {
  it("share a stream of revocations, which ends only the revoked job", async () => {
    const { client: worker, sent } = await throughProxy();
    for (const lease of [await hold(worker), await hold(worker)]) {
      lease.check();
      await revoke(lease);
      await lost(lease);
    }
    assert.deepEqual(credentials(sent(PATH)), [token]);
  });

  it("use their own credentials once the client's token is revoked", async () => {
    const admin = await cluster.client("admin");
    const body = { name: "short-lived", role: "orchestrator" };
    const { id, secret } = await admin.request("POST", "/v1/tokens", { body });
    const { client: worker, sent } = await throughProxy(undefined, { token: secret });
    const [first, second] = [await hold(worker), await hold(worker)];

    await admin.request("DELETE", `/v1/tokens/${id}`);
    // A node checks a stream's token after each message.
    await revoke(first);
    await until("the job has its own stream", () => credentials(sent(PATH)).includes(second.run.token));
    second.check();

    await revoke(second);
    await Promise.all([first, second].map(lost));
  });

  it("notice a revocation from before each connection, and close the stream with the last job", async () => {
    const answered = [];
    const { worker, stream } = await withScriptedStreams(({ path }) => void answered.push(path));
    const [first, second] = [await hold(worker), await hold(worker)];

    await revoke(first);
    publish(await stream(0), []);
    await lost(first);
    await until("the other job is checked", () => answered.includes(`/v1/leases/${second.id}`));
    second.check();

    await revoke(second);
    (await stream(0)).end();
    const next = await stream(1);
    publish(next, []);
    await lost(second);
    await until("the stream is closed", () => next.destroyed, 30_000);
  });

  for (const later of [0, 1024]) {
    it(`notice a revocation that overtakes the take, with ${later} others after it`, async () => {
      let beforeResponse = () => {};
      const { worker, stream } = await withScriptedStreams(
        ({ path }) => path.endsWith("/take") && beforeResponse(),
      );
      const [first, marker, last] = [await hold(worker), await hold(worker), await hold(worker)];
      publish(await stream(0), [first.id]);
      await lost(first);

      const scope = newScope();
      beforeResponse = async () => {
        const [{ lease: id, fence }] = (await client.getResource(scope)).holders;
        await revoke({ id, fence });
        publish(await stream(0), [id, ...Array.from({ length: later }, (_, n) => `other-${n}`), marker.id]);
        await lost(marker);
      };
      await assert.rejects(worker.take(await assign(scope), LONG, lost), { name: "LeaseLost" });
      last.check();
      await worker.close();
    });
  }
});
