// Sends a write that fails, one that succeeds and its retry. Prints how many rows each `afterCommit` hook saw.
const { AsyncResource } = require("node:async_hooks");
const { once } = require("node:events");
const express = require("express");
const { Pool } = require("pg");
const { Guard, guardRoutes, migrate } = require("ringfence/express");
const { localGrants } = require("ringfence/testing");
const { Sequelize } = require("sequelize");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
const sequelize = new Sequelize(process.env.DATABASE_URL, { logging: false });
// The binding keeps this query out of the handler's transaction, like that of a worker process.
const countRows = AsyncResource.bind(async () => (await pool.query("TABLE notes")).rowCount);
const counts = [];

async function createNote(req, res) {
  await sequelize.transaction(async (transaction) => {
    await sequelize.query("INSERT INTO notes DEFAULT VALUES", { transaction });
    transaction.afterCommit(() => counts.push(countRows()));
  });
  res.sendStatus(Number(req.query.status));
}

async function main() {
  await migrate(pool);
  await pool.query("CREATE TABLE notes (id serial PRIMARY KEY); SELECT ringfence.protect('notes', 'note/{id}')");
  const guard = await Guard.connect({ pool, agent: () => "bot" });
  const app = express();
  const options = { resource: "notes/new", action: "create", protected: true, versioned: false, commits: true };
  guardRoutes(app, guard).post("/notes", options, createNote);
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");

  const headers = { "Ringfence-Grant": localGrants(guard).issue("notes/new"), "Idempotency-Key": crypto.randomUUID() };
  const outcomes = [];
  for (const status of [400, 201, 201]) {
    const url = `http://127.0.0.1:${server.address().port}/notes?status=${status}`;
    outcomes.push((await fetch(url, { method: "POST", headers })).headers.get("Ringfence-Outcome"));
  }
  console.log(JSON.stringify({ outcomes, visibleRows: await Promise.all(counts) }));
  process.exit();
}

main();
