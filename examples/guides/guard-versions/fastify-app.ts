// A guarded Fastify service. `route` takes Fastify's own options. Inside a plugin, add routes to
// `routes.under(plugin)`.

import Fastify from "fastify";
import { guardRoutes } from "ringfence/fastify";
import { guard } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const app = Fastify();
const routes = guardRoutes(app, guard);

const schema = { body: { type: "object", properties: { text: { type: "string", maxLength: 280 } } } };
routes.put("/notes/:id", { ...EDIT, route: { schema } }, (write, { text }, request) => saveNote(write, request.params.id, text));

await app.listen({ port: 8080, host: "127.0.0.1" });
