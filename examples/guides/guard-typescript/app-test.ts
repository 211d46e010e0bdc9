// Tests the guide's `app.ts` without a cluster.

import assert from "node:assert";
import { after, test } from "node:test";
import { localGrants } from "ringfence/testing";
import { server } from "./app.js";
import { guard, pool } from "./setup.js";

const grants = localGrants(guard);
const person = { Authorization: "Bearer ann-token", "Content-Type": "application/json" };
const agent = { ...person, Authorization: "Bearer bot-token", "Ringfence-Read": "true" };

function send(method: string, path: string, headers: Record<string, string>, text?: string): Promise<Response> {
  return fetch(`http://127.0.0.1:8080${path}`, { method, headers, body: text && JSON.stringify({ text }) });
}

test("an agent cannot overwrite an edit that it has not seen", async () => {
  const { id } = (await (await send("POST", "/notes", person, "milk")).json()) as { id: number };
  const position = (await send("GET", `/notes/${id}`, agent)).headers.get("Ringfence-Read-Position")!;
  await send("PUT", `/notes/${id}`, person, "tea");

  const write = {
    ...agent,
    "Ringfence-Grant": grants.issue(`note/${id}`),
    "Idempotency-Key": crypto.randomUUID(),
    "Ringfence-Read-Position": position,
  };
  assert.strictEqual((await send("PUT", `/notes/${id}`, write, "coffee")).status, 412);
});

after(async () => {
  server.close();
  await guard.close();
  await pool.end();
});
