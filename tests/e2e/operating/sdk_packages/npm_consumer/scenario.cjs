// Uses each part of the package that depends on the runtime. The cluster requires mutual TLS.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { Pool } = require("pg");
const { Client, Conflict, guardFetch, LeaseLost, NoEffect, Unavailable } = require("ringfence");
const { migrate } = require("ringfence/guard");

const { caFile, certFile, keyFile, database, ...cluster } = JSON.parse(process.env.SCENARIO);

async function leases(client) {
  const scope = `scenario/${randomUUID()}`;
  const events = await client.watch(scope);
  await client.run("scenario", async (run) => {
    await run.lease(scope, { ttlMs: 3000 }, async (lease) => {
      await assert.rejects(
        client.run("rival", (rival) => rival.lease(scope)),
        Conflict,
      );
      const waiting = client.run("rival", (rival) =>
        rival.lease(scope, { waitMs: 60_000, signal: AbortSignal.timeout(500) }),
      );
      await assert.rejects(waiting, { name: "TimeoutError" });
      await sleep(3500);
      lease.check();
    });
    // No renewal is due, so only the revocation stream can report the loss.
    const revoked = run.lease(scope, { ttlMs: 3_000_000 }, async (lease) => {
      await client.revokeLease(lease.id, lease.fence, "test");
      await sleep(60_000, undefined, { signal: lease.signal });
    });
    await assert.rejects(revoked, LeaseLost);
  });
  const reasons = [];
  for await (const { type, reason } of events) if (type === "ended" && reasons.push(reason) === 2) break;
  assert.deepEqual(reasons, ["released", "revoked"]);
}

async function runOnce(client) {
  const server = createServer((request, response) =>
    response.end(JSON.stringify({ signed: "ringfence-grant" in request.headers })),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const options = { resource: "scenario/once", action: "write", slot: randomUUID() };
  const input = structuredClone({ at: new Date(0), tags: new Set(["a"]) });
  await assert.rejects(client.once(options, () => Promise.reject(new NoEffect()))(input), NoEffect);
  const write = client.once(options, async ({ at }, attempt) => {
    const response = await guardFetch(attempt)(`http://127.0.0.1:${server.address().port}`, {
      method: "PUT",
    });
    return { at, target: await response.json(), bytes: Uint8Array.of(1) };
  });
  const first = await write(input).finally(() => {
    server.closeAllConnections();
    server.close();
  });
  for (const { at, target, bytes } of [first, await write(input)])
    assert.ok(at instanceof Date && target.signed && bytes instanceof Uint8Array);
  class Secret {
    name = "a";
    #value = 1;
    value() {
      return this.#value;
    }
  }
  for (const value of [new Secret(), new Blob(["a"])]) await assert.rejects(write(value), /cannot tell/);
}

async function tls() {
  const jwks = async (options) => {
    const client = new Client({ ...cluster, ...options, timeoutMs: 1000 });
    return client.jwks().finally(() => client.close());
  };
  await assert.rejects(jwks({ certFile, keyFile }), { name: "Unavailable", message: /certificate/i });
  await assert.rejects(jwks({ caFile }), Unavailable);
}

async function migrations() {
  const pool = new Pool(database);
  await migrate(pool);
  await pool.query("SELECT FROM ringfence.operations").finally(() => pool.end());
}

module.exports = async function scenario() {
  const operator = new Client({ ...cluster, caFile, certFile, keyFile, timeoutMs: 60_000 });
  const body = { name: "scenario", role: "orchestrator", tenant: "default" };
  const { secret } = await operator.request("POST", "/v1/tokens", { body });
  const client = new Client({ ...cluster, token: secret, caFile, certFile, keyFile });
  try {
    await leases(client);
    await runOnce(client);
    await tls();
    await migrations();
  } finally {
    await Promise.all([operator.close(), client.close()]);
  }
};
