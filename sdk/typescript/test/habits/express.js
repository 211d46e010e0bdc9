// The handlers of tests/e2e/guard/handler_habits/table.py on Express and `pg`. See the README in that directory.
import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import pg from "pg";
import { Guard, guardRoutes } from "ringfence/express";

const DUPLICATE_KEY = "23505";
const ROUTE = { resource: "order/{id}", action: "edit", protected: true, positions: false };

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL }).on("error", console.error);
const seen = new Map();

const read = async (db, id) => (await db.query("SELECT text FROM orders WHERE id = $1", [id])).rows[0].text;
const edit = (db, id) => db.query("UPDATE orders SET text = 'new' WHERE id = $1", [id]);
const tag = (db, id, name) => db.query("INSERT INTO tags VALUES ($1, $2)", [id, name]);

function ifDuplicate(recover) {
  return (error) => (error.code === DUPLICATE_KEY ? recover() : Promise.reject(error));
}

async function withClient(db, work) {
  const client = await db.connect();
  try {
    return await work(client);
  } finally {
    client.release();
  }
}

async function inTransaction(client, work, end = "COMMIT") {
  await client.query("BEGIN");
  try {
    await work(client);
    await client.query(end);
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  }
}

const transact = (db, work, end) => withClient(db, (client) => inTransaction(client, work, end));
const abandonEdit = (db, id) => transact(db, (tx) => edit(tx, id), "ROLLBACK");

async function takeNumber(client, id) {
  const { rows } = await client.query("SELECT coalesce(max(number), 0) + 1 AS next FROM orders");
  await client.query("UPDATE orders SET number = $2 WHERE id = $1", [id, rows[0].next]);
}

function underLock(db, id, work) {
  return withClient(db, async (client) => {
    await client.query("SELECT pg_advisory_lock(7)");
    try {
      await work(client);
    } finally {
      await client.query("SELECT pg_advisory_unlock(7)");
    }
    await client.query("SELECT pause($1)", [id]);
  });
}

/** Each takes the handler's database, the order's ID and the response, whose status it may set. */
const HABITS = {
  edit,
  empty() {},
  read_only: read,
  next_number: (db, id) => underLock(db, id, (client) => inTransaction(client, (tx) => takeNumber(tx, id))),
  next_number_autocommit: (db, id) => underLock(db, id, (client) => takeNumber(client, id)),
  async ignored_failure(db, id) {
    await edit(db, id);
    await tag(db, id, "taken").catch(ifDuplicate(() => {}));
  },
  caught_duplicate: (db, id) => tag(db, id, "taken").catch(ifDuplicate(() => tag(db, id, "other"))),
  nested: (db, id) =>
    transact(db, async (tx) => {
      await edit(tx, id);
      await tx.query("SAVEPOINT inner_part");
      await tag(tx, id, "inner");
      await tag(tx, id, "taken").catch(ifDuplicate(() => tx.query("ROLLBACK TO inner_part")));
      await tag(tx, id, "outer");
    }),
  async rolled_back(db, id) {
    await abandonEdit(db, id);
    await tag(db, id, "after");
  },
  async error_after_commit(db, id, res) {
    await transact(db, (tx) => edit(tx, id));
    res.status(422);
  },
  slow_provider: (db, id) =>
    withClient(db, async (client) => {
      await inTransaction(client, async (tx) => {
        await tx.query("SET idle_in_transaction_session_timeout = '1s'");
        await edit(tx, id);
      });
      await sleep(1200);
      await client.query("RESET idle_in_transaction_session_timeout");
    }),
  async pool_helper(db, id) {
    await read(db, id);
    await pool.query("INSERT INTO fees VALUES ($1)", [id]);
  },
  async pool_function(db, id) {
    await read(db, id);
    await pool.query("SELECT take_fee($1)", [id]);
  },
  async delayed_read(db, id, res) {
    await abandonEdit(db, id);
    // Nothing catches an error of this listener, so that it would end the process.
    setTimeout(async () => seen.set(id, await read(db, id)), 50);
    res.status(422);
  },
  async own_if_match(db, id, res) {
    if ([undefined, 'W/"old"'].includes(res.req.get("If-Match"))) await edit(db, id);
    else res.status(412);
  },
};

const agent = (req) => (req.get("Authorization") === "bot" ? "bot" : undefined);
const guard = process.env.UNGUARDED
  ? undefined
  : await Guard.connect({ pool, jwks: JSON.parse(process.env.JWKS), agent });

const dbOf = (req) => (guard ? guard.db(req, pool) : pool);

async function handler(req, res) {
  await HABITS[req.params.habit](dbOf(req), req.params.id, res);
  res.json({});
}

async function copy(req, res) {
  await dbOf(req).query("INSERT INTO orders VALUES ($1, $2)", [-req.params.id, req.get("X-Account") ?? "none"]);
  res.set("Cache-Control", "no-store").json({});
}

const app = express().use(express.json());
app.get("/orders/:id", (_req, res) => res.json({}));
app.get("/orders/:id/seen", ({ params: { id } }, res) =>
  res.status(seen.has(id) ? 200 : 404).json({ text: seen.get(id) }),
);
app.get("/slugs/:slug", ({ params: { slug } }, res) => {
  if (slug.startsWith("no-")) res.set("Ringfence-Resource", `order/${slug.slice(3)}`);
  res.json({});
});
if (guard) {
  const routes = guardRoutes(app, guard);
  routes.etag("/orders/:id", ROUTE.resource, { direct: true });
  routes.etag("/slugs/:slug", null, { direct: true });
  routes.patch("/checked/:id", { ...ROUTE, positions: true }, async (req, res) => {
    await dbOf(req).query("SELECT take_fee($1)", [req.params.id]);
    res.json({});
  });
  const copying = { resource: "copy/{id}", action: "copy", protected: true };
  routes.patch("/copies/:id", copying, copy);
  routes.patch("/stored-copies/:id", { ...copying, storeResponse: true }, copy);
  routes.patch("/orders/:id/:habit", ROUTE, handler);
} else app.patch("/orders/:id/:habit", handler);
app.listen(Number(process.env.PORT), "127.0.0.1");
