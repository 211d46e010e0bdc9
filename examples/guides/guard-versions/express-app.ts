// A guarded Express service. The read sends the version that a caller needs for `If-Match`. For a router that you mount
// at `/api`, add routes to `routes.under("/api", router)`.

import express from "express";
import { guardRoutes, versionHeaders } from "ringfence/express";
import { guard, pool } from "./db.js";
import { EDIT, saveNote } from "./notes.js";

const app = express();
const routes = guardRoutes(app, guard);

routes.put("/notes/:id", EDIT, (write, { text }, req) => saveNote(write, String(req.params.id), text));
routes.post("/notes/:id/form", { ...EDIT, form: true }, (write, { text }, req) => saveNote(write, String(req.params.id), text));

app.get("/notes/:id", async (req, res) => {
  const [note] = (await pool.query("SELECT version, text FROM notes WHERE id = $1", [req.params.id])).rows;
  if (note) res.set(versionHeaders(note.version, `note/${req.params.id}`)).json({ text: note.text });
  else res.sendStatus(404);
});

export const server = app.listen(8080, "127.0.0.1");
