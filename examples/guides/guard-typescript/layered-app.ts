// Gives a service layer the guard's transaction through a proxy. The guide has `setup.ts`.
//
// Wrap every guarded handler in `withRequest`. For an ORM, wrap its client in the proxy, and pass `open` to
// `guard.db`. A service must not keep a member of the proxy, such as `db.note`, for later requests.
//
// A queue, a concurrency limiter or a batch loader that requests share can run one request's task in
// another's transaction. A person's write can then be rolled back with an agent's. Wrap each such task in
// `AsyncResource.bind` when you queue it, and create a batch loader for each request.

import { AsyncLocalStorage } from "node:async_hooks";
import express, { type Request, type RequestHandler } from "express";
import { guardRoutes } from "ringfence/express";
import { authenticate, guard, pool } from "./setup.js";

const requests = new AsyncLocalStorage<Request>();

const db = new Proxy(pool, {
  get(usual, name) {
    const req = requests.getStore();
    const client = req ? guard.db(req, usual) : usual;
    const member = Reflect.get(client, name);
    return typeof member === "function" ? member.bind(client) : member;
  },
});

function withRequest(handler: RequestHandler): RequestHandler {
  return (req, res, next) => requests.run(req, handler, req, res, next);
}

// A service knows nothing of the request or the guard.
async function rename(id: unknown, text: string): Promise<unknown> {
  return (await db.query("UPDATE notes SET text = $2 WHERE id = $1 RETURNING *", [id, text])).rows[0];
}

const app = express().use(express.json(), authenticate);
app.get("/notes", async (_, res) => res.json((await pool.query("TABLE notes")).rows));
const editNote = withRequest(async (req, res) => res.json(await rename(req.params.id, req.body.text)));
const routes = guardRoutes(app, guard);
routes.put("/notes/:id", { resource: "note/{id}", action: "edit", protected: true }, editNote);
app.listen(8080, "127.0.0.1");
