// An application with protected tables, whose handlers know nothing of the guard. `X-User` names the caller.
import assert from "node:assert/strict";
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import express from "express";
import { Guard } from "ringfence/guard";
import { localGrants } from "ringfence/testing";
import { EXPRESS } from "./frameworks.js";
import { postgres, reopenRoutes } from "./postgres.js";
import { Issuer, listen, newKey } from "./service.js";

const TABLES = `
  CREATE TABLE notes (id text PRIMARY KEY, text text, parent text REFERENCES notes ON DELETE CASCADE);
  CREATE TABLE comments (id serial PRIMARY KEY, note text REFERENCES notes ON DELETE CASCADE);
  CREATE FUNCTION append(note text) RETURNS void LANGUAGE sql AS $$ UPDATE notes SET text = text || '!' WHERE id = note $$;
  SELECT ringfence.protect('notes', 'note/{id}'), ringfence.protect('comments', 'note/{note}')`;
export const EFFECT = { resource: "note/{id}", action: "edit", protected: true, deadlineMs: 60_000 };
export const EDIT = { resource: "note/{id}", action: "edit", protected: true, positions: false };
export const UPDATE = "UPDATE notes SET text = $2 WHERE id = $1";
export const APPEND = "UPDATE notes SET text = text || '!' WHERE id = $1";

/** Runs work outside every request, as another process would. */
export const outside = AsyncResource.bind((work) => work());

const requests = new AsyncLocalStorage();

/** Each framework's ordinary handler for `work(request, id, body)`, and its way to run `work(path)` before all routes. */
const STYLES = {
  Express: {
    handler: (work) => (req, res, next) =>
      void work(req, req.params.id, req.body).then((body) => res.json(body), next),
    before: (app, work) => app.use(express.json(), (req, _res, next) => work(req.url).then(() => next())),
  },
  Fastify: {
    handler: (work) => (request) => work(request, request.params.id, request.body),
    before: (app, work) => app.addHook("onRequest", (request) => work(request.url)),
  },
  Hono: {
    handler: (work) => async (c) =>
      c.json(await work(c, c.req.param("id"), c.req.method === "GET" || (await c.req.json()))),
    before: (app, work) => app.use((c, next) => work(c.req.path).then(next)),
  },
};

export function agentOf(request) {
  const user = request.headers ? request.headers["x-user"] : request.req.header("x-user");
  return user?.startsWith("bot") ? user : undefined;
}

let database;
export const notesPool = () => (database ??= postgres.createDatabase(TABLES));

/**
 * Serves `GET` and `PUT /notes/:id`, and inserts the note `id` with the text "a". Other options go to the guard.
 * `work(id, body, db)` is the handler. Within it, `sql` uses that database too, and otherwise it is a person's.
 */
export async function serveNotes(t, { framework = EXPRESS, route, work, before, setup, ...options } = {}) {
  const shared = await notesPool();
  const { pool = shared } = options;
  const errors = [];
  const onError = (error) => errors.push(error);
  const guard = await Guard.connect({
    pool,
    jwks: new Issuer("cls_test").jwks,
    agent: agentOf,
    onError,
    ...options,
  });
  t.after(() => guard.close());
  const grants = localGrants(guard);

  function sql(query, ...values) {
    const request = requests.getStore();
    return request
      ? guard.db(request, pool).query(query, values)
      : outside(() => shared.query(query, values));
  }
  const text = async (id) => (await sql("SELECT text FROM notes WHERE id = $1", id)).rows[0]?.text;
  const id = randomUUID();
  await sql("INSERT INTO notes VALUES ($1, 'a')", id);
  await reopenRoutes(shared);

  const style = STYLES[framework.name];
  const handler = (work) =>
    style.handler(
      async (request, ...call) => (await requests.run(request, work, ...call, guard.db(request, pool))) ?? {},
    );
  const app = framework.create();
  style.before(app, async (path) => void (await before?.(path)));
  app.get(
    "/notes/:id",
    handler(async (id) => ({ text: await text(id) })),
  );
  const routes = framework.guardRoutes(app, guard);
  routes.etag("/notes/:id", "note/{id}");
  work ??= async (id, body, db) => void (await db.query(UPDATE, [id, body.text]));
  routes.put("/notes/:id", { ...EDIT, ...route }, handler(work));
  setup?.(routes, handler, app);
  const url = await listen(t, app, framework);

  async function send(method, path, given, body) {
    const headers = { "content-type": "application/json", ...given };
    const response = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
    const json = await response.json();
    const result = `${response.status} ${json.error ?? response.headers.get("ringfence-outcome") ?? "plain"}`;
    return { result, json, headers: Object.fromEntries(response.headers) };
  }
  const path = `/notes/${id}`;
  const lease = (scopes = `note/${id}`, limits) => ({
    "x-user": "bot",
    "ringfence-grant": grants.issue(scopes, limits),
    ...newKey(),
  });
  const agent = (headers, body = { text: "agent" }) => send("PUT", path, { ...lease(), ...headers }, body);
  const person = (headers, body = { text: "person" }) => send("PUT", path, headers, body);
  const etag = async (of = path) => ({
    "if-match": (await send("GET", of, { "x-user": "bot" })).headers.etag,
  });
  return {
    agent,
    errors,
    etag,
    grants,
    guard,
    id,
    lease,
    options: { ...shared.options },
    path,
    person,
    send,
    sql,
    text,
    url,
  };
}

/** Serves a handler that responds with `work(db, id, body, res)`. `edit` calls it as a person or as an agent. */
export async function serveHandler(t, work, { route, open, usual, ...options } = {}) {
  const pool = options.pool ?? (await notesPool());
  usual ??= open?.(pool) ?? pool;
  const handler = async (req, res) => {
    const db = service.guard.db(req, usual, open);
    res.json((await work(db, req.params.id, req.body, res)) ?? {});
  };
  const setup = (routes) => routes.post("/notes/:id", { ...EDIT, ...route }, handler);
  const service = await serveNotes(t, { setup, ...options });
  const { etag, id, lease, path, send, text } = service;

  async function edit(caller, body = {}, headers) {
    const version = route?.versioned === false ? {} : await etag();
    const own = caller === "agent" && { ...lease(), ...version };
    const response = await send("POST", path, { ...own, ...headers }, body);
    return { ...response, outcome: `${response.result}: ${await text(id)}` };
  }
  return { ...service, edit };
}

export async function withClient(db, work) {
  const client = await db.connect();
  try {
    return await work(client);
  } finally {
    client.release();
  }
}

/** Runs `work(client)` in a transaction, as a query builder does. */
export function transact(db, work) {
  return withClient(db, async (client) => {
    await client.query("BEGIN");
    try {
      await work(client);
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    }
  });
}

/** Checks a driver whose `update(db, id)` sets the text "agent". It changes another note than the one in the URL. */
export async function assertChecksPositions(t, options, update) {
  const work = async (db, id) => void (await update(db, `${id}-other`));
  const route = { positions: true, versioned: false, ...options.route };
  const { edit, id, lease, path, send, sql, text } = await serveHandler(t, work, { ...options, route });
  const read = async () => (await send("GET", path, lease())).headers["ringfence-read-position"];
  async function save(position) {
    const { result } = await edit("agent", {}, { ...lease("note/**"), "ringfence-read-position": position });
    return `${result}: ${await text(`${id}-other`)}`;
  }

  const old = await read();
  await sql("INSERT INTO notes VALUES ($1, 'person')", `${id}-other`);
  assert.equal(await save(old), "412 stale_version: person");
  assert.equal(await save(await read()), "200 created: agent");
}

/** Does the same for an `update` that commits, after which the handler removes a file. */
export async function assertStopsAtCommit(t, options, update) {
  const removedIn = new Set();
  let runs = 0;
  await assertChecksPositions(t, options, async (db, id) => {
    const run = ++runs;
    const removeFile = () => removedIn.add(run);
    await update(db, id, removeFile);
    removeFile();
  });
  assert.deepEqual([...removedIn], [2]);
}
