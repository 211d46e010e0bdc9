// Notes behind Apollo Server, whose resolvers take their database from the request. `X-User: bot` names an agent.
import { randomUUID } from "node:crypto";
import { ApolloServer, HeaderMap } from "@apollo/server";
import express from "express";
import { graphql } from "ringfence/graphql";
import { Guard } from "ringfence/guard";
import { grant, issuer, statementFor } from "./devices.js";
import { EXPRESS } from "./frameworks.js";
import { UPDATE, agentOf, notesPool, outside } from "./notes.js";
import { reopenRoutes } from "./postgres.js";
import { listen, newKey } from "./service.js";

const SCHEMA = `
  type Note { id: ID, text: String, apiKey: String, broken: String }
  type Query { note(id: ID!): Note, touch(id: ID!): Note }
  type Mutation {
    edit(id: ID!, text: String!, password: String): Note
    rename(id: ID!, text: String!): Note
    login(id: ID!, text: String!): Note
    drop(id: ID!, text: String!): Note
  }`;
export const STORED = { action: "edit", storeResponse: true };
const MUTATIONS = {
  edit: { ...STORED, resource: ({ id }) => `note/${id}` },
  rename: "edit",
  login: { unguarded: true },
};
export const READER = { "x-user": "bot", "ringfence-read": "true" };

/** Each framework's own way to serve `execute(request, body)`, after the endpoint has been declared. */
const MOUNTS = {
  Express: (app, execute) =>
    app.use("/graphql", express.json(), async (req, res) => {
      const { status, headers, text } = await execute(req, req.body);
      res.status(status).set(headers).send(text);
    }),
  Fastify: (app, execute) =>
    app.register(async (plugin) => {
      plugin.post("/graphql", async (request, reply) => {
        const { status, headers, text } = await execute(request, request.body);
        return reply.code(status).headers(headers).send(text);
      });
    }),
  Hono: (app, execute) =>
    app.post("/graphql", async (c) => {
      const { status, headers, text } = await execute(c, await c.req.raw.json());
      return new Response(text, { status, headers });
    }),
};

/** Connects a guard, and inserts the note `id` with the text "a". */
export async function openNotes(t, options) {
  const pool = await notesPool();
  await reopenRoutes(pool);
  const errors = [];
  const onError = (error) => errors.push(error);
  const guard = await Guard.connect({ pool, jwks: issuer.jwks, agent: agentOf, onError, ...options });
  t.after(() => guard.close());

  const id = randomUUID();
  await pool.query("INSERT INTO notes VALUES ($1, 'a')", [id]);
  const text = async () =>
    (await outside(() => pool.query("SELECT text FROM notes WHERE id = $1", [id]))).rows[0].text;
  const lease = (held = []) => ({ "x-user": "bot", ...grant({ scopes: ["note/**"], held }), ...newKey() });
  return { errors, guard, id, lease, pool, text };
}

/** `work(db, args, request)` is the resolver of every mutation. */
export async function serveGraphql(
  t,
  { framework = EXPRESS, mutations, endpoint, work, before, after, ...options } = {},
) {
  const notes = await openNotes(t, options);
  const { guard, id, lease, pool } = notes;
  let runs = 0;
  work ??= (db, { id, text }) => db.query(UPDATE, [id, text]);
  const mutate = async (_, args, { request }) => {
    runs++;
    await work(guard.db(request, pool), args, request);
    return args;
  };
  const resolvers = {
    Query: {
      note: async () => ({ text: await notes.text() }),
      touch: (_, { id }) => pool.query(UPDATE, [id, "touched"]),
    },
    Mutation: { edit: mutate, rename: mutate, login: mutate, drop: mutate },
    Note: { apiKey: () => "k", broken: () => Promise.reject(new Error("broken")) },
  };
  const apollo = new ApolloServer({ typeDefs: SCHEMA, resolvers, stopOnTerminationSignals: false });
  await apollo.start();
  t.after(() => apollo.stop());

  const app = framework.create();
  const routes = framework.guardRoutes(app, guard);
  before?.(app, routes);
  routes.endpoint("/graphql", { prefix: "note", ...graphql({ ...MUTATIONS, ...mutations }), ...endpoint });
  after?.(app, routes);
  MOUNTS[framework.name](app, async (request, body) => {
    const headers = new HeaderMap([["content-type", "application/json"]]);
    const response = await apollo.executeHTTPGraphQLRequest({
      httpGraphQLRequest: { method: "POST", headers, search: "", body },
      context: async () => ({ request }),
    });
    return {
      status: response.status ?? 200,
      headers: Object.fromEntries(response.headers),
      text: response.body.string,
    };
  });
  const url = await listen(t, app, framework);

  async function send(query, given, { body = JSON.stringify({ query }), ...init } = {}) {
    const headers = { "content-type": "application/json", ...given };
    const response = await fetch(`${url}/graphql`, { method: "POST", headers, body, ...init });
    const json = await response.json();
    const result = `${response.status} ${json.error ?? response.headers.get("ringfence-outcome") ?? "plain"}`;
    return {
      result,
      json,
      headers: Object.fromEntries(response.headers),
      outcome: `${result}: ${await notes.text()}`,
    };
  }
  const mutation = (text, { name = "edit", fields = "text", more = "" } = {}) =>
    `mutation { ${name}(id: "${id}", text: "${text}" ${more}) { ${fields} } }`;
  /** Returns the headers of a write that follows a read. */
  async function writer(held) {
    const { headers } = await send(`{ note(id: "${id}") { text } }`, READER);
    return { ...lease(held), "ringfence-read-position": headers["ringfence-read-position"] };
  }
  const approve = (request, headers) => ({
    ...headers,
    ...statementFor(request, headers["idempotency-key"]),
  });
  return { ...notes, approve, mutation, routes, runs: () => runs, send, url, writer };
}
