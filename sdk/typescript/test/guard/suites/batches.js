// The statements that share a round trip, and their failures.
import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { test } from "node:test";
import { notesPool, serveNotes } from "../support/notes.js";
import { postgres } from "../support/postgres.js";
import { CREATE, newKey, saveThen, serve } from "../support/service.js";

function wrap(db) {
  const query = db.query.bind(db);
  db.query = (sql, ...rest) => (sql.submit ? assert.fail("a custom query") : query(sql, ...rest));
}

const POOLS = {
  "a client with a timeout": () => postgres.connect({ query_timeout: 60_000 }),
  "a wrapped client": () => postgres.connect().on("connect", wrap),
  "a client in pipeline mode": () => postgres.connect({ pipeline: true }),
};

export default function batches() {
  test("a write and its receipt take four round trips, and the record is written once", async (t) => {
    let trips = 0;
    const pool = postgres.connect({ max: 1 });
    pool.on("connect", (db) => db.connection.prependListener("readyForQuery", () => trips++));
    const handler = async (write) => {
      const records = "SELECT FROM ringfence.operations WHERE resource = $1";
      return { body: (await write.db.query(records, [write.resource])).rowCount };
    };
    const { guard, put, issuer } = await serve(t, { pool, handler, route: { versioned: false } });
    assert.equal((await put({})).json, 0);
    guard.engine.settings.receiptKey = generateKeyPairSync("ed25519").privateKey;
    trips = 0;
    assert.deepEqual([(await put({})).json, trips], [1, 4]);
    const receipts = "DELETE FROM ringfence.outbox WHERE cluster = $1";
    assert.equal((await pool.query(receipts, [issuer.jwks.cluster])).rowCount, 1);
  });

  test("a write to a protected table and its receipt take seven round trips", async (t) => {
    let trips = 0;
    const pool = postgres.connect({ ...(await notesPool()).options, max: 1 });
    pool.on("connect", (db) => db.connection.prependListener("readyForQuery", () => trips++));
    const { agent, etag, guard, id } = await serveNotes(t, { pool });
    const { headers } = await agent(await etag(), { text: "first" });
    guard.engine.settings.receiptKey = generateKeyPairSync("ed25519").privateKey;
    trips = 0;
    assert.deepEqual([(await agent({ "if-match": headers.etag })).result, trips], ["200 created", 7]);

    const { rows } = await pool.query("DELETE FROM ringfence.outbox RETURNING body");
    const { changes } = JSON.parse(Buffer.from(rows[0].body.split(".")[1], "base64url"));
    assert.deepEqual([rows.length, changes[0].resource], [1, `note/${id}`]);
  });

  for (const [name, connect] of Object.entries(POOLS)) {
    test(`${name} commits only with the record, and keeps the fence`, async (t) => {
      let sql;
      const handler = saveThen(async (write) => void (await write.db.query(sql).catch(() => {})));
      const { issuer, result, row } = await serve(t, { pool: connect(), handler });
      const headers = { ...CREATE, ...newKey(), ...issuer.grant(6) };
      await result({ "if-match": '"9"' });
      for (sql of ["SELECT 1 / 0", "SET LOCAL transaction_read_only = on"]) {
        assert.deepEqual([await result(headers), await row()], ["500 unhandled", undefined]);
        assert.equal(await result(CREATE), "409 stale_fence");
      }
      sql = "CLOSE ALL; SET LOCAL ROLE pg_monitor";
      assert.deepEqual([await result(headers), await result(headers)], ["200 created", "200 replayed"]);
    });
  }

  for (const [name, fail] of [
    ["a lost connection", (connection) => connection.emit("error", new Error("Connection terminated"))],
    [
      "a pooler's error",
      (connection) => connection.emit("errorMessage", Object.assign(new Error("crashed"), { code: "08P01" })),
    ],
  ]) {
    test(`${name} after the record was sent with its commit is uncertain`, async (t) => {
      const handler = saveThen(({ db: { connection } }) => {
        connection.stream.removeAllListeners("data").once("data", () => fail(connection));
      });
      const { result } = await serve(t, { pool: postgres.connect(), handler });
      const headers = { ...CREATE, ...newKey() };
      assert.deepEqual(
        [await result(headers), await result(headers)],
        ["503 outcome_uncertain", "200 replayed"],
      );
    });
  }
}
