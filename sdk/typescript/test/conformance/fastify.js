// Fastify, with `X-Mode` declared in the route's schema.
import Fastify from "fastify";
import { guardRoutes } from "ringfence/fastify";
import { FORM, PORT, connect, edit, sqlStore } from "./_notes.js";

const schema = {
  headers: { type: "object", properties: { "x-mode": { type: "string" } } },
  body: { type: "object", required: ["text"], properties: { text: { type: "string" } } },
};

const { guard, notes } = await connect();
const app = Fastify();
const routes = guardRoutes(app, guard);
const handler = (write, command, request, reply) =>
  edit(write, sqlStore(write.db), request.params.id, command, (status, body) =>
    reply.code(status).send(body),
  );
routes.put("/v1/notes/:id", { resource: "note/{id}", action: "edit", route: { schema } }, handler);
routes.post("/v1/notes/:id/form", FORM, handler);
routes.effect("POST", "/v1/notes/:id/charges", notes.chargeOptions, notes.charge);

app.get("/v1/notes/:id", async (request, reply) => {
  const { status, headers, body } = await notes.read(request.params.id);
  return reply.code(status).headers(headers).send(body);
});
app.get("/v1/notes/:id/charges", (request) => notes.charges(request.params.id));
await app.listen({ port: PORT, host: "127.0.0.1" });
