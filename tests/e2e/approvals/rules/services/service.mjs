// The write routes of the `files` and `notification-policy` examples, without storage.
import { createRequire } from "node:module";

const require = createRequire(`${process.env.SOURCE}/sdk/typescript/package.json`);
const { Guard, guardRoutes, migrate } = require("ringfence/express");
const { Pool } = require("pg");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
await migrate(pool);
const app = require("express")();
const routes = guardRoutes(app, await Guard.connect({ pool, tenant: process.env.TENANT }));

function route(method, path, resource, action, current) {
  routes[method](path, { resource, action, previews: true }, async (write) => {
    const { rows } = await write.db.query("SELECT $1::integer AS version", [current]);
    write.checkVersion(rows[0].version ?? undefined);
    return { body: {}, version: (current ?? 0) + 1 };
  });
}

route("put", "/v1/files/:site/:stage/:name", "file/{site}/{stage}/{name}", "write");
route("put", "/v1/notification-policies/:id", "notification-policy/{id}", "create");
route("delete", "/v1/notification-policies/:id", "notification-policy/{id}", "delete", 1);
app.listen(Number(process.env.PORT), "127.0.0.1");
