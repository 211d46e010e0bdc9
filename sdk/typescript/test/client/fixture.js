// The node, clients and guarded service that the client suites share.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { guardFetch, OutcomeUnknown } from "ringfence";
import { Cluster } from "../support/cluster.js";
import { binary, Process } from "../support/process.js";
import { forward, proxy, serve } from "../support/servers.js";
import { until } from "../support/wait.js";

export const cluster = await Cluster.start(1);
export const token = await cluster.token("orchestrator");
export const client = cluster.connect({ token });
export const approver = await cluster.client("approver");

const rules = [{ scope: "group/**", actions: ["add"], approval: "per_operation", statement: "at_start" }];
writeFileSync(join(cluster.directory, "policy.json"), JSON.stringify({ rules }));
const admin = ["--url", cluster.urls.join(), "--token", await cluster.token("admin")];
await until("the feature level allows the policy", () => {
  cluster.cli("policy", "put", "policy.json", "--if-match", "0", ...admin);
  return true;
});

const groups = new Process(
  binary("examples/groups"),
  ["--listen", "127.0.0.1:0", "--cluster", cluster.urls.join(), "--db", "groups.sqlite"],
  { cwd: cluster.directory },
);
export const service = await groups.printed(/listening (\S+)\n/);

const servers = [];
after(async () => {
  await groups.kill();
  await cluster.close();
  for (const server of servers) await server.close();
});

/** Keeps a server open until the clients have closed. */
export async function keep(starting) {
  const server = await starting;
  servers.push(server);
  return server;
}

export async function throughProxy(intercept, options) {
  const { url, requests } = await keep(proxy(cluster.urls[0], intercept));
  return {
    client: cluster.connect({ url, token, ...options }),
    sent: (path) => requests.filter((request) => request.path === path),
  };
}

/** Runs a scenario of agent.js in its own process. */
export function agent(t, scenario, input, variables) {
  const env = { RINGFENCE_URL: cluster.urls.join(), RINGFENCE_TOKEN: token, ...variables };
  const child = new Process(
    process.execPath,
    [join(import.meta.dirname, "agent.js"), scenario, JSON.stringify(input)],
    { env },
  );
  t.after(() => child.kill());
  return child;
}

export async function newRun(t, owner = client) {
  const run = await owner.run("test");
  t.after(() => run.end());
  return run;
}

export const newScope = () => `group/${randomUUID()}`;
export const membersUrl = (scope, base = service) => `${base}/v1/groups/${scope.split("/")[1]}/members`;
export const versionOf = async (scope) => (await fetch(membersUrl(scope))).headers.get("etag");
export const approve = ({ id, fingerprint }) => approver.approve(id, fingerprint);
export const queued = (scope, count, api = client) =>
  until(`${count} requests wait`, async () => (await api.getResource(scope)).waiting.length === count);

export function json(method, body, headers) {
  return { method, body: JSON.stringify(body), headers: { "Content-Type": "application/json", ...headers } };
}

export const creation = (headers) => json("PUT", { members: ["ann"] }, { "If-None-Match": "*", ...headers });

export async function newGroup() {
  const scope = newScope();
  const response = await client.run("setup", (run) =>
    run.lease(scope, (lease) => guardFetch(lease)(membersUrl(scope), creation())),
  );
  assert.equal(response.status, 200, await response.text());
  return scope;
}

export async function assertFree(scope) {
  const { holders, waiting } = await client.getResource(scope);
  assert.deepEqual([...holders, ...waiting], []);
}

/** Returns the options of a run-once function. The action `add` needs approval. */
export const slotOn = (resource = newScope(), action = "replace") => ({ resource, action, slot: resource });
export const states = async ({ resource }, api = client) =>
  (await collect(api.operations({ resource }))).map(({ state }) => state);

/** Returns a client for which `respond` can answer in place of the cluster, by returning a status and an error code. */
export async function withRejections(respond) {
  const { url } = await keep(
    serve(async (request, response) => {
      const [status, error, category = "conflict"] = (await respond(request.path)) ?? [];
      if (status) return response.writeHead(status).end(JSON.stringify({ status, error, category }));
      forward(cluster.urls[0], request, response);
    }),
  );
  return cluster.connect({ url, token });
}

export async function collect(items) {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

/** `once` rejects `assert.fail` itself, which uses `this`. */
export const mustNotRun = () => assert.fail("the function was called");

/** ky's `retry.shouldRetry`. By default, ky retries only the errors of the runtime's own `fetch`. */
export const shouldRetry = ({ error }) => error instanceof OutcomeUnknown || undefined;
