// Hono, with `X-Mode` declared by a validator.
import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { validator } from "hono/validator";
import { guardRoutes } from "ringfence/hono";
import { FORM, PORT, connect, edit, sqlStore } from "./_notes.js";

const { guard, notes } = await connect();
const app = new Hono();
const routes = guardRoutes(app, guard);
const middleware = [validator("header", (headers) => ({ mode: headers["x-mode"] }))];
const handler = (write, command, c) =>
  edit(
    write,
    sqlStore(write.db),
    c.req.param("id"),
    command,
    (status, body) => (c.res = c.json(body, status)),
  );
routes.put("/v1/notes/:id", { resource: "note/{id}", action: "edit", middleware }, handler);
routes.post("/v1/notes/:id/form", FORM, handler);
routes.effect("POST", "/v1/notes/:id/charges", notes.chargeOptions, notes.charge);

app.get("/v1/notes/:id", async (c) => {
  const { status, headers, body } = await notes.read(c.req.param("id"));
  return c.json(body, status, headers);
});
app.get("/v1/notes/:id/charges", async (c) => c.json(await notes.charges(c.req.param("id"))));
serve({ fetch: app.fetch, port: PORT, hostname: "127.0.0.1" });
