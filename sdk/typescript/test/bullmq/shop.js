// A service that stores one row for each effect. Jobs reach it through its guard, or through a gateway.
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import express from "express";
import { Guard, guardRoutes } from "ringfence/express";
import { Postgres } from "../guard/support/postgres.js";
import { binary, Process } from "../support/process.js";

const TABLE = "CREATE TABLE effects (id serial, job text, effect text, key text)";
const INSERT = "INSERT INTO effects (job, effect, key) VALUES ($1, $2, $3) RETURNING id";
const ROUTE = {
  resource: "order/{job}",
  action: "write",
  versioned: false,
  query: ["reason"],
};
const GATEWAY_ROUTES = `[
  { method = "POST", path = "/{job}/{action}", resource = "order/{job}", action = "write", query = ["reason"] },
]`;

async function insert(db, { params: { job, action }, headers }, { item }) {
  const effect = item ? `${action} ${item}` : action;
  return (await db.query(INSERT, [job, effect, headers["idempotency-key"]])).rows[0];
}

function application(guard, pool) {
  const app = express();
  guardRoutes(app, guard).post("/guarded/:job/:action", ROUTE, async (write, body, req) => ({
    status: 201,
    body: await insert(write.db, req, body),
  }));
  app.post("/plain/:job/:action", express.json(), async (req, res) =>
    res.status(201).json(await insert(pool, req, req.body)),
  );
  return app;
}

async function startGateway(cluster, upstream) {
  const section = `[upstreams.gateway]\nmode = "explicit"\nurl = "${upstream}"\nroutes = ${GATEWAY_ROUTES}`;
  const file = join(cluster.directory, "shop.toml");
  writeFileSync(file, ['listen = "127.0.0.1:0"', "limits.wait_ms = 100", section].join("\n"));
  const env = { RINGFENCE_URL: cluster.urls.join(), RINGFENCE_TOKEN: await cluster.token("gateway", "shop") };
  return new Process(binary("ringfence"), ["gateway", "--config", file], { env });
}

export class Shop {
  /** The base URL of each way to the service. */
  urls = {};
  #cleanups = [];
  #pool;

  async start(cluster) {
    const postgres = new Postgres();
    this.#cleanups.push(() => postgres.close());
    await postgres.start();
    const pool = (this.#pool = await postgres.createDatabase(TABLE));
    // This guard does not follow the cluster, so only a write or a lookup fences out an earlier worker.
    const guard = await Guard.connect({
      pool,
      jwks: await cluster.connect().jwks(),
      unguarded: ["POST /plain/{job}/{action}"],
    });
    this.#cleanups.push(() => guard.close());

    const server = application(guard, pool).listen(0, "127.0.0.1");
    this.#cleanups.push(() => server.close().closeAllConnections());
    await once(server, "listening");
    const origin = `http://127.0.0.1:${server.address().port}`;
    Object.assign(this.urls, { guard: `${origin}/guarded`, unguarded: `${origin}/plain` });

    const gateway = await startGateway(cluster, this.urls.unguarded);
    this.#cleanups.push(() => gateway.kill());
    const url = await gateway.printed(/^listening (\S+)\n/m);
    this.urls.gateway = `${url}/gateway`;
  }

  async effects(job) {
    const { rows } = await this.#pool.query("SELECT effect FROM effects WHERE job = $1 ORDER BY id", [job]);
    return rows.map(({ effect }) => effect);
  }

  async close() {
    for (const cleanup of this.#cleanups.reverse()) await cleanup();
  }
}
