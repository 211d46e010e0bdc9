// A guarded Hono service. Pass validators in the route's `middleware`.

import { serve } from "@hono/node-server";
import { Hono } from "hono";
import { guardRoutes } from "ringfence/hono";
import { guard } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const app = new Hono();
const routes = guardRoutes(app, guard);

routes.put("/notes/:id", EDIT, (write, { text }, c) => saveNote(write, c.req.param("id"), text));

serve({ fetch: app.fetch, port: 8080, hostname: "127.0.0.1" });
