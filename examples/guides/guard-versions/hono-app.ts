// A guarded Hono service. Pass validators in the route's `middleware`.

import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { guardRoutes, versionHeaders } from "ringfence/hono";
import { guard, pool } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const app = new Hono();
const routes = guardRoutes(app, guard);

routes.put("/notes/:id", EDIT, (write, { text }, c) => saveNote(write, c.req.param("id"), text));

app.get("/notes/:id", async (c) => {
  const id = c.req.param("id");
  const [note] = (await pool.query("SELECT version, text FROM notes WHERE id = $1", [id])).rows;
  return note ? c.json({ text: note.text }, 200, versionHeaders(note.version, `note/${id}`)) : c.notFound();
});

serve({ fetch: app.fetch, port: 8080, hostname: "127.0.0.1" });
