// A guarded service in the test's process, and an issuer of grants that needs no cluster.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { Guard } from "ringfence/guard";
import { fingerprint } from "../../../dist/common/fingerprint.js";
import { signToken } from "../../../dist/guard/cluster/jws.js";
import { EXPRESS } from "./frameworks.js";
import { postgres, reopenRoutes } from "./postgres.js";

export const TABLE = `CREATE TABLE items (id text PRIMARY KEY, version bigint NOT NULL, value text,
  parent text REFERENCES items DEFERRABLE INITIALLY DEFERRED)`;
export const READ = "SELECT version, value FROM items WHERE id = $1";
const INSERT = "INSERT INTO items VALUES ($1, 1, $2) ON CONFLICT DO NOTHING RETURNING version";
const UPDATE =
  "UPDATE items SET version = version + 1, value = $2 WHERE id = $1 AND version = ANY ($3) RETURNING version";

export const ROUTE = { resource: "item/{id}", action: "save", previews: true };
export const CREATE = { "if-none-match": "*" };
export const PREVIEW = { "ringfence-preview": "true" };
export const newKey = () => ({ "idempotency-key": randomUUID() });

export class Issuer {
  #keys = generateKeyPairSync("ed25519");

  constructor(cluster = randomUUID()) {
    this.jwks = { cluster, keys: [this.#keys.publicKey.export({ format: "jwk" })] };
  }

  /** Returns the header with a grant for all items. */
  grant(fence, overrides) {
    const claims = {
      iss: this.jwks.cluster,
      inc: "inc",
      tenant: "default",
      sub: "run",
      principal: "orchestrator:test",
      lease: `lse_${fence}`,
      fence,
      scopes: [{ s: "item/**", m: "x" }],
      exp: 2 ** 40,
      ...overrides,
    };
    return { "ringfence-grant": signToken("ringfence-grant+jwt", claims, this.#keys.privateKey) };
  }

  /** Returns the header with a grant under which every write needs approval. */
  held() {
    return this.grant(5, { scopes: [{ s: "item/**", m: "x", apr: ["*"] }] });
  }

  /** Returns the headers of a write, with an approval of this command. */
  approving(headers, resource, command) {
    const write = { tenant: "default", resource, action: "save" };
    const key = headers["idempotency-key"];
    return { ...headers, ...this.approval({ ...write, key, fingerprint: fingerprint({ ...write, command }) }) };
  }

  /** Returns the header with the statement of an approval. */
  approval(overrides) {
    const claims = {
      iss: this.jwks.cluster,
      operation: "op",
      requested_by: "orchestrator:test",
      exp: 2 ** 40,
      ...overrides,
    };
    return { "ringfence-approval": signToken("ringfence-approval+jwt", claims, this.#keys.privateKey) };
  }
}

export const idOf = ({ resource }) => resource.slice("item/".length);

export async function save(write, { value }) {
  const id = idOf(write);
  const change = write.creates ? [INSERT, [id, value]] : [UPDATE, [id, value, write.versions]];
  const { version } = await write.fencedUpdate(change, [READ, [id]]);
  return { body: { value }, version, changed: ["value"] };
}

/** Returns a handler that saves the item and then calls `step`, whose result extends the response. */
export function saveThen(step) {
  return async (write, command, ...context) => ({
    ...(await save(write, command)),
    ...(await step(write, idOf(write), ...context)),
  });
}

/** Each test is a cluster of its own in the shared database, and must not see the records of the others. */
const forgetClusters = () => postgres.pool.query("DELETE FROM ringfence.lives");

export async function listen(t, app, framework = EXPRESS) {
  const server = await framework.listen(app);
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Serves `PUT /items/:id` for the duration of a test. `setup(routes, app)` adds routes before the server starts.
 * Other options go to the guard.
 */
export async function serve(
  t,
  {
    handler = save,
    route,
    framework = EXPRESS,
    app = framework.create(),
    issuer = new Issuer(),
    setup,
    ...options
  } = {},
) {
  const errors = [];
  const onError = (error) => errors.push(error);
  await forgetClusters();
  await reopenRoutes();
  const guard = await Guard.connect({ pool: postgres.pool, jwks: issuer.jwks, onError, ...options });
  t.after(() => guard.close());
  const routes = framework.guardRoutes(app, guard);
  routes.put("/items/:id", { ...ROUTE, ...route }, handler);
  setup?.(routes, app);
  const url = await listen(t, app, framework);
  const id = randomUUID();

  async function send(method, path, headers, body) {
    headers = { "content-type": "application/json", ...issuer.grant(5), ...newKey(), ...headers };
    const response = await fetch(url + path, { method, headers, body });
    const text = await response.text();
    const json = response.headers.get("content-type")?.includes("json") && text ? JSON.parse(text) : null;
    const result = `${response.status} ${json?.error ?? response.headers.get("ringfence-outcome")}`;
    return {
      result,
      json,
      text,
      headers: Object.fromEntries(response.headers),
      cookies: response.headers.getSetCookie(),
    };
  }
  const put = (headers, body = '{"value": "a"}') => send("PUT", `/items/${id}`, headers, body);
  const result = async (headers, body) => (await put(headers, body)).result;
  const row = async () => (await postgres.pool.query(READ, [id])).rows[0];
  const lookUp = (path, lookup, headers) =>
    send("GET", path, {
      "ringfence-lookup": JSON.stringify({ method: "PUT", keys: [], ...lookup }),
      ...headers,
    });
  return { app, errors, guard, id, issuer, lookUp, put, result, routes, row, send, url };
}
