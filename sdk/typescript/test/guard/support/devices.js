// An inventory whose deletions need approval. A device's ports go with it, and its log is not protected.
import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { Guard } from "ringfence/guard";
import { canonicalJson, fingerprint } from "../../../dist/common/fingerprint.js";
import { EXPRESS } from "./frameworks.js";
import { postgres, reopenRoutes } from "./postgres.js";
import { Issuer, listen, newKey } from "./service.js";

const TABLES = `
  CREATE TABLE devices (id text PRIMARY KEY, name text, secret text);
  CREATE TABLE ports (id serial PRIMARY KEY, device text REFERENCES devices ON DELETE CASCADE);
  CREATE TABLE log (device text);
  SELECT ringfence.protect('devices', 'device/{id}', show => '{name}'), ringfence.protect('ports', 'port/{id}')`;
export const ROUTE = {
  resource: "device/{id}",
  action: "edit",
  protected: true,
  positions: false,
  versioned: false,
};
/** The statements of a deletion. Each takes the device's ID. */
export const DELETION = ["DELETE FROM devices WHERE id = $1", "INSERT INTO log VALUES ($1)"];
export const UNTOUCHED = { name: "core", ports: 2, log: 0 };
export const DELETED = { name: null, ports: 0, log: 1 };
const STATE = `SELECT (SELECT name FROM devices WHERE id = $1), (SELECT count(*)::int FROM ports WHERE device = $1) AS ports,
  (SELECT count(*)::int FROM log WHERE device = $1) AS log`;

/** Each adapter's ordinary handler for `work(request, id)`, which returns a status. It also sets a cookie. */
const HANDLERS = {
  Express: (work) => async (req, res) => res.cookie("ran", "1").sendStatus(await work(req, req.params.id)),
  Fastify: (work) => async (request, reply) =>
    reply
      .header("set-cookie", "ran=1")
      .code(await work(request, request.params.id))
      .send(),
  Hono: (work) => async (c) => c.body(null, await work(c, c.req.param("id")), { "set-cookie": "ran=1" }),
};

const sha256 = (text) => createHash("sha256").update(text).digest("hex");
export const issuer = new Issuer();
let database;
let lastFence = 0;

export const devicesPool = () => (database ??= postgres.createDatabase(TABLES));

export async function remove(db, id) {
  for (const statement of DELETION) await db.query(statement, [id]);
}

/** Returns a grant whose rules hold the writes to `held` for approval. */
export function grant({
  held = ["device/**", "port/**"],
  scopes = ["device/**", "port/**"],
  ...claims
} = {}) {
  return issuer.grant(claims.fence ?? ++lastFence, {
    scopes: scopes.map((s) => ({ s, m: "x", apr: ["*"] })),
    rules: held.map((s) => ({ s, apr: true })),
    denials: true,
    ...claims,
  });
}

/** Returns the statement that the cluster issues when a person approves the request that a 409 describes. */
export function statementFor({ resource, action, command, further_actions, covers, read_positions, summary }, key) {
  const claims = {
    tenant: "default",
    operation: randomUUID(),
    key,
    resource,
    action,
    further_actions,
    covers,
    read_positions,
  };
  const ofCommand = fingerprint({ ...claims, command });
  if (!summary) return issuer.approval({ ...claims, fingerprint: ofCommand });

  const { seal, ...shown } = summary;
  const digest = sha256(canonicalJson(shown));
  const bound = `sha256:${sha256(`${ofCommand} ${digest}`)}`;
  return issuer.approval({ ...claims, fingerprint: bound, summary: { sha256: digest, seal } });
}

/**
 * Serves `POST /devices/:id` for a new device with two ports. The handler calls `work(db, id, request)`, which may
 * return a status. `open` creates an ORM's client on a pool. Other options go to the guard.
 */
export async function serveDevices(
  t,
  { framework = EXPRESS, route, work = remove, open, usual, setup, ...options } = {},
) {
  const pool = options.pool ?? (await devicesPool());
  await reopenRoutes(await devicesPool());
  const settings = { pool, jwks: issuer.jwks, agent: () => "bot", onError() {}, ...options };
  const guard = await Guard.connect(settings);
  t.after(() => guard.close());

  const id = randomUUID();
  const sql = (query) => pool.query(query, [id]);
  await sql("INSERT INTO devices VALUES ($1, 'core', 'old')");
  await sql("INSERT INTO ports (device) VALUES ($1), ($1)");
  const state = async () => (await sql(STATE)).rows[0];

  let runs = 0;
  usual ??= open?.(pool) ?? pool;
  const handler = HANDLERS[framework.name](async (request, id) => {
    runs++;
    return (await work(guard.db(request, usual, open), id, request)) ?? 200;
  });
  const app = framework.create();
  const routes = framework.guardRoutes(app, guard);
  routes.post("/devices/:id", { ...ROUTE, summary: true, previews: true, ...route }, handler);
  setup?.(routes, handler);
  const url = await listen(t, app, framework);

  const key = newKey();
  async function send(given, path = `/devices/${id}`) {
    const response = await fetch(url + path, { method: "POST", headers: { ...grant(), ...key, ...given } });
    const json = response.headers.get("content-type")?.includes("json") ? await response.json() : {};
    const result = `${response.status} ${json.error ?? response.headers.get("ringfence-outcome")}`;
    return { result, json, headers: response.headers };
  }
  const approve = (request) => statementFor(request, key["idempotency-key"]);
  return { app, approve, guard, id, pool, routes, runs: () => runs, send, sql, state, url };
}

/** Checks a driver whose `work(db, id, request)` runs {@link DELETION}. `afterDryRun` can check its callbacks. */
export async function assertDeletesOnceApproved(t, options, afterDryRun) {
  const { approve, runs, send, state } = await serveDevices(t, options);
  const [older, newer] = [grant(), grant()];

  const { result, json, headers } = await send(newer);
  assert.equal(result, "409 approval_required", json.detail);
  assert.deepEqual(
    [json.summary.tables.map(({ table, deleted }) => [table, deleted]), json.summary.unprotected_tables],
    [
      [
        ["public.devices", 1],
        ["public.ports", 2],
      ],
      ["public.log"],
    ],
  );
  assert.deepEqual([await state(), headers.get("set-cookie")], [UNTOUCHED, null]);
  assert.equal((await send(older)).result, "409 stale_fence");
  await afterDryRun?.();

  const approval = approve(json);
  const approved = await send(approval);
  assert.equal(approved.result, "200 created", approved.json.detail);
  assert.equal((await send(approval)).result, "200 replayed");
  assert.deepEqual([await state(), runs()], [DELETED, 2]);
}
