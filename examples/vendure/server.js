// Starts Vendure with the guard. Agents are the callers with an API key. `mutations` is the result of `graphql({…})`.
import { DefaultEntityAccessControlStrategy, TransactionalConnection, bootstrap } from "@vendure/core";
import { TRANSACTION_MANAGER_KEY } from "@vendure/core/dist/common/constants.js";
import pg from "pg";
import { Guard, guardRoutes, protectEntities } from "ringfence/express";
import { config } from "./config.js";
import { mutations } from "./mutations.js";

let guard, source;
config.authOptions.entityAccessControlStrategy = new (class extends DefaultEntityAccessControlStrategy {
  async prepareAccessControl(ctx) {
    const db = guard.db(ctx.req, source);
    if (db !== source) ctx[TRANSACTION_MANAGER_KEY] ??= db.createQueryRunner().manager;
  }
})();

async function onBeforeAppListen(app) {
  source = app.get(TransactionalConnection).rawConnection;
  await protectEntities(source, {
    prefix: "shop", exclude: ["session", "job_record", "search_index_item"], ignore: ["api_key.lastUsedAt"],
    parts: ["product_translation.baseId"], softDelete: ["product.deletedAt", "product_variant.deletedAt"],
  });
  const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
  // Vendure verifies a key only in its API, so an unverified one must not get the discovery document's list of tables.
  const agent = (req) => (/^\/\.well-known\//i.test(req.path) ? undefined : req.get("vendure-api-key")?.split(":")[0]);
  guard = await Guard.connect({ pool, agent });
  guardRoutes(app.getHttpAdapter().getInstance(), guard).endpoint("/admin-api", { prefix: "shop", ...mutations });
}
const app = await bootstrap(config, { onBeforeAppListen });
