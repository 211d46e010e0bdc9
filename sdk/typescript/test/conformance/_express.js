// The notes service on Express.
import { guardRoutes } from "ringfence/express";
import { EDIT, FORM, PORT, edit, sqlStore } from "./_notes.js";

export function serve(app, { guard, notes }, storeOf = (write) => sqlStore(write.db)) {
  const routes = guardRoutes(app, guard);
  const handler = (write, command, req) =>
    edit(write, storeOf(write, req), req.params.id, command, (status, body) =>
      req.res.status(status).json(body),
    );
  routes.put("/v1/notes/:id", EDIT, handler);
  routes.post("/v1/notes/:id/form", FORM, handler);
  routes.effect("POST", "/v1/notes/:id/charges", notes.chargeOptions, notes.charge);

  app.set("etag", false);
  app.get("/v1/notes/:id", async (req, res) => {
    const { status, headers, body } = await notes.read(req.params.id);
    res.status(status).set(headers).json(body);
  });
  app.get("/v1/notes/:id/charges", async (req, res) => res.json(await notes.charges(req.params.id)));
  app.get("/v1/unknown", async (_req, res) => res.json((await guard.unknown()).map(({ key }) => key)));
  app.listen(PORT, "127.0.0.1");
}
