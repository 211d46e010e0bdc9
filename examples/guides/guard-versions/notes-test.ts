// Tests the Express service with `node --test`. Each test has its own resource, so it needs no cleanup.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { Client } from "ringfence";
import { guard, pool } from "./db.js";
import { server } from "./express-app.js";

after(async () => {
  server.close();
  await guard.close();
  await pool.end();
});

async function put(id: string, grant: string, precondition: Record<string, string>): Promise<number> {
  const headers = { "Content-Type": "application/json", "Ringfence-Grant": grant, "Idempotency-Key": randomUUID(), ...precondition };
  return (await fetch(`http://127.0.0.1:8080/notes/${id}`, { method: "PUT", headers, body: '{"text": "tea"}' })).status;
}

test("only the current holder can edit a note", async () => {
  await using client = new Client();
  await using run = await client.run("test");
  const id = randomUUID();
  const oldGrant = await run.lease(`note/${id}`, async (lease) => lease.grant);
  await using lease = await run.lease(`note/${id}`);

  assert.equal(await put(id, lease.grant, { "If-None-Match": "*" }), 200);
  assert.equal(await put(id, oldGrant, { "If-Match": '"1"' }), 409);
  assert.equal(await put(id, lease.grant, { "If-Match": '"1"' }), 200);
});
