// A guarded Fastify service. `route` takes Fastify's own options. Inside a plugin, add routes to
// `routes.under(plugin)`.

import Fastify from "fastify";
import { guardRoutes, versionHeaders } from "ringfence/fastify";
import { guard, pool } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const app = Fastify();
const routes = guardRoutes(app, guard);

const schema = { body: { type: "object", properties: { text: { type: "string", maxLength: 280 } } } };
routes.put("/notes/:id", { ...EDIT, route: { schema } }, (write, { text }, request) => saveNote(write, request.params.id, text));

app.get<{ Params: { id: string } }>("/notes/:id", async ({ params: { id } }, reply) => {
  const [note] = (await pool.query("SELECT version, text FROM notes WHERE id = $1", [id])).rows;
  return note ? reply.headers(versionHeaders(note.version, `note/${id}`)).send({ text: note.text }) : reply.code(404).send();
});

await app.listen({ port: 8080, host: "127.0.0.1" });
