// A TCP proxy that counts the round trips and statements of a pool.
import { once } from "node:events";
import { connect, createServer } from "node:net";
import pg from "pg";
import { postgres } from "./postgres.js";

/** The types of the messages that run a statement. */
const [EXECUTE, QUERY] = Buffer.from("EQ");

/** Returns a function that takes a client's bytes, and returns how many statements they complete. */
function statementCounter() {
  let rest = Buffer.alloc(0);
  // The startup message has no type.
  let typeBytes = 0;
  return (chunk) => {
    let statements = 0;
    rest = Buffer.concat([rest, chunk]);
    while (rest.length >= typeBytes + 4 && rest.length >= typeBytes + rest.readInt32BE(typeBytes)) {
      if (rest[0] === EXECUTE || rest[0] === QUERY) statements++;
      rest = rest.subarray(typeBytes + rest.readInt32BE(typeBytes));
      typeBytes = 1;
    }
    return statements;
  };
}

/**
 * Returns a pool with one connection to the database of `direct`. `count(work)` adds `trips` and `statements` to the
 * result of `work`. A round trip begins whenever the client sends something after the server has.
 */
export async function countingPool(t, direct) {
  const { host, database, user } = new pg.Client(direct.options);
  const total = { trips: 0, statements: 0 };
  const proxy = createServer({ noDelay: true }, (client) => {
    const server = connect(`${host}/.s.PGSQL.5432`);
    const statementsIn = statementCounter();
    let hasResponded = true;
    client.on("data", (chunk) => {
      if (hasResponded) total.trips++;
      hasResponded = false;
      total.statements += statementsIn(chunk);
    });
    server.on("data", () => (hasResponded = true));
    client.on("error", () => server.destroy()).pipe(server);
    server.on("error", () => client.destroy()).pipe(client);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => void proxy.close());

  const connectionString = `postgresql://${user}@127.0.0.1:${proxy.address().port}/${database}`;
  async function count(work) {
    Object.assign(total, { trips: 0, statements: 0 });
    return { ...(await work()), ...total };
  }
  return { pool: postgres.connect({ connectionString, max: 1, idleTimeoutMillis: 0 }), count };
}
