// Overlapping requests of people and agents in two tenants, with and without the guard. The rows judge the result.
// tests/e2e/guard/prisma runs this file as `node tenants.js FRAMEWORK LIBRARY SEED`.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
// BullMQ installs this client.
import { Redis } from "ioredis";
import { Guard } from "ringfence/guard";
import { localGrants } from "ringfence/testing";
import { Process } from "../support/process.js";
import { FRAMEWORKS } from "./support/frameworks.js";
import { EDIT } from "./support/notes.js";
import { postgres } from "./support/postgres.js";
import { Issuer, listen, newKey } from "./support/service.js";
import { LIBRARIES, SET_TENANT, STYLES, TABLES } from "./support/tenants.js";

const [frameworkName, libraryName, seed] = process.argv.slice(2);
const framework = FRAMEWORKS.find(({ name }) => name === frameworkName);
const library = LIBRARIES[libraryName];

const ROUNDS = 15;
/** Each user edits the note with their own name. The tenants differ in size, so a count reveals the tenant. */
const TENANTS = {
  ann: "a",
  bob: "a",
  cat: "b",
  dan: "b",
  bot1: "a",
  bot2: "b",
  "spare-a": "a",
  "spare-b": "b",
  idle: "b",
};
const NOTES = { a: 4, b: 5 };
const PEOPLE = ["ann", "bob", "cat", "dan"];
const AGENTS = ["bot1", "bot2"];
const STATUSES = { edit: 200, retry: 200, failure: 500, stale: 412, foreign: 403 };

const random = (label) => createHash("sha256").update(`${seed} ${label}`).digest().readUInt32BE();
const userOf = (request) => request.headers?.["x-user"] ?? request.req.header("x-user");

async function startCache(t) {
  const directory = mkdtempSync(join(tmpdir(), "ringfence-redis-"));
  const path = join(directory, "socket");
  const server = new Process("redis-server", [
    "--port",
    "0",
    "--unixsocket",
    path,
    "--save",
    "",
    "--hz",
    "50",
  ]);
  await server.printed(/(ready to accept)/i);
  const redis = new Redis({ path });
  t.after(async () => {
    redis.disconnect();
    await server.kill();
    rmSync(directory, { recursive: true });
  });
  // A slow read makes the handlers that overlap resume in the same tick.
  let read;
  return () => (read ??= redis.blpop("absent", 0.001).finally(() => (read = undefined)));
}

async function connectGuard(newPool) {
  const agent = (request) => AGENTS.find((name) => name === userOf(request));
  const options = { jwks: new Issuer("cls_test").jwks, agent };
  const prepare = (db, request) => db.query(SET_TENANT, [TENANTS[userOf(request)], true]);
  return Guard.connect({ ...options, pool: newPool(), prepare });
}

async function startApplication(t, cache, isGuarded) {
  const admin = await postgres.createDatabase(TABLES);
  await admin.query("INSERT INTO notes (id, tenant) SELECT * FROM json_each_text($1)", [TENANTS]);
  const connectionString = admin.options.connectionString.replace("postgres@", "app@");
  const newPool = () => new library.driver.Pool({ connectionString, max: 20 }).on("error", () => {});
  const pool = newPool();
  const shared = library.shared && library.open(pool);
  const guard = isGuarded && (await connectGuard(newPool));

  const style = STYLES[framework.name];
  const app = framework.create();
  style.before(app, async (request, res) => {
    if (shared) return void (request.usual = shared);
    const client = await pool.connect();
    res.once("close", () => client.release());
    await client.query(SET_TENANT, [TENANTS[userOf(request)], false]);
    request.usual = library.open?.(client) ?? client;
  });
  app.get(
    "/notes/:id",
    style.handler(async () => ({})),
  );
  const handler = style.handler(async (request, body) => {
    const db = guard ? guard.db(request, request.usual, library.open) : request.usual;
    await cache();
    const notes = await library.edit(db, { ...body, tenant: TENANTS[userOf(request)] }, cache);
    if (body.event === "failure") throw new Error("the handler fails after its write");
    return { notes };
  });

  if (guard) {
    t.after(() => guard.close());
    const routes = framework.guardRoutes(app, guard);
    routes.etag("/notes/:id", "note/{id}");
    routes.put("/notes/:id", { ...EDIT, atomic: true, commandHeaders: ["x-user"] }, handler);
  } else app.put("/notes/:id", handler);
  return { admin, grants: guard && localGrants(guard), url: await listen(t, app, framework) };
}

async function write({ grants, url }, user, round) {
  const label = `${user} ${round}`;
  const headers = { "content-type": "application/json", "x-user": user };
  const send = (options) => fetch(`${url}/notes/${user}`, { headers, ...options });
  const events = Object.keys(STATUSES);
  const event = AGENTS.includes(user) ? events[(round + random(user)) % events.length] : "edit";
  if (AGENTS.includes(user)) {
    const etag = event === "stale" ? '"999999"' : (await send({ method: "HEAD" })).headers.get("etag");
    Object.assign(headers, newKey(), { "ringfence-grant": grants.issue(`note/${user}`), "if-match": etag });
  }

  const id = event === "foreign" ? `spare-${TENANTS[user]}` : user;
  const body = JSON.stringify({ id, label, event, isInteractive: random(label) % 3 === 0 });
  if (event === "retry") await (await send({ method: "PUT", body })).text();
  const response = await send({ method: "PUT", body });
  return { user, label, event, status: response.status, body: await response.json() };
}

async function run(application, users) {
  const writes = [];
  for (let round = 0; round < ROUNDS; round++) {
    writes.push(...(await Promise.all(users.map((user) => write(application, user, round)))));
  }
  return writes;
}

test(`${frameworkName} with ${libraryName}, seed ${seed}`, { timeout: 240_000 }, async (t) => {
  await postgres.start();
  t.after(() => postgres.close());
  await postgres.pool.query("CREATE ROLE app LOGIN");
  const cache = await startCache(t);

  const unguarded = await run(await startApplication(t, cache, false), PEOPLE);
  const application = await startApplication(t, cache, true);
  const writes = await run(application, [...AGENTS, ...PEOPLE]);

  const rows = async (sql) => (await application.admin.query(sql)).rows;
  const acknowledged = writes.filter(({ status }) => status === 200);
  assert.deepEqual(
    (await rows("TABLE edits")).map(({ note, tenant }) => `${note} in ${tenant}`).sort(),
    acknowledged.map(({ label, user }) => `${label} in ${TENANTS[user]}`).sort(),
  );
  for (const { id, version } of await rows("TABLE notes")) {
    assert.equal(version, acknowledged.filter(({ user }) => user === id).length, `the edits of ${id}`);
  }
  assert.deepEqual(
    writes.filter(({ user }) => PEOPLE.includes(user)),
    unguarded,
  );
  assert.deepEqual(
    acknowledged.filter(({ body, user }) => body.notes !== NOTES[TENANTS[user]]),
    [],
  );
  assert.deepEqual(
    writes.filter(({ event, status }) => status !== STATUSES[event]),
    [],
  );
});
