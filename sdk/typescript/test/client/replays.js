// The replay of a request whose first response was lost can lack a secret or a credential.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import { client, cluster, collect, throughProxy } from "./fixture.js";

const token = await cluster.token("admin");
const admin = cluster.connect({ token });
const newToken = () => ({ name: randomUUID(), role: "auditor" });

async function idsOf({ name }) {
  const { items } = await admin.request("GET", "/v1/tokens?limit=1000");
  return items.filter((each) => each.name === name).map(({ id }) => id);
}

/** Returns an admin's client that loses the response to each POST whose number, from 1, passes the test. */
async function losing(isLost) {
  let posts = 0;
  return (await throughProxy(({ method }) => method === "POST" && isLost(++posts), { token })).client;
}

describe("a replay", { timeout: 120_000 }, () => {
  it("of a token without its secret leads to another token", async () => {
    const [body, lossy] = [newToken(), await losing((number) => number === 1)];
    const { id, secret } = await lossy.request("POST", "/v1/tokens", { body });

    assert.deepEqual(await idsOf(body), [id]);
    assert.ok(await cluster.connect({ token: secret }).request("GET", "/v1/runs"));
  });

  it("under the caller's key keeps the token, and warns", async (t) => {
    const options = { body: newToken(), key: randomUUID() };
    const { id } = await admin.request("POST", "/v1/tokens", options);
    const { mock } = t.mock.method(process, "emitWarning", () => {});
    assert.equal((await admin.request("POST", "/v1/tokens", options)).secret, null);

    assert.deepEqual(await idsOf(options.body), [id]);
    const details = mock.calls.map((call) => call.arguments[1]?.detail);
    assert.match(details.join("\n"), /revoke the token and create another/);
  });

  it("that never has the secret leaves no token", async () => {
    const [body, lossy] = [newToken(), await losing((number) => number % 2 === 1)];
    await assert.rejects(lossy.request("POST", "/v1/tokens", { body }), /create the token again/);
    assert.deepEqual(await idsOf(body), []);
  });

  it("of a run that has ended is reported", async () => {
    const name = randomUUID();
    const { client: lossy } = await throughProxy(async () => {
      const run = (await collect(client.runs({ state: "active" }))).find((each) => each.name === name);
      return run && admin.revokeRun(run.id, "test");
    });
    await assert.rejects(lossy.run(name), { name: "Gone", code: "run_ended", message: /start another run/ });
  });
});
