// A temporary PostgreSQL server on a Unix socket.
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chownSync, existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import pg from "pg";
import { migrate } from "ringfence/guard";
import { until } from "../../support/wait.js";

const DEBIAN_ROOT = "/usr/lib/postgresql";
const NOBODY = 65534;

function program(name) {
  const versions = existsSync(DEBIAN_ROOT) ? readdirSync(DEBIAN_ROOT) : [];
  return versions.map((version) => join(DEBIAN_ROOT, version, "bin", name)).findLast(existsSync) ?? name;
}

export class Postgres {
  #directory;
  #server;
  #exited;
  #pools = [];
  #databases = 0;

  async start() {
    this.#directory = mkdtempSync(join(tmpdir(), "ringfence-pg-"));
    const options = { cwd: this.#directory };
    // PostgreSQL refuses to run as root.
    if (process.getuid() === 0) {
      chownSync(this.#directory, NOBODY, NOBODY);
      Object.assign(options, { uid: NOBODY, gid: NOBODY });
    }
    const flags = ["--auth=trust", "--username=postgres", "--no-sync", "--encoding=UTF8", "--locale=C"];
    execFileSync(program("initdb"), [...flags, "data"], options);
    this.#server = spawn(program("postgres"), ["-D", "data", "-F", "-h", "", "-k", this.#directory], {
      ...options,
      stdio: "ignore",
    });
    this.#exited = once(this.#server, "exit");
    this.pool = this.connect();
    await until("PostgreSQL is ready", () => this.pool.query("SELECT").catch(() => false));
  }

  url(database = "postgres", user = "postgres") {
    return `postgresql://${user}@/${database}?host=${this.#directory}`;
  }

  connect({ database, user, ...settings } = {}) {
    const pool = new pg.Pool({ connectionString: this.url(database, user), ...settings }).on(
      "error",
      () => {},
    );
    this.#pools.push(pool);
    return pool;
  }

  /** Returns the pool of a new database that has the tables of the guard and of `script`. */
  async createDatabase(script) {
    const database = `db${this.#databases++}`;
    await this.pool.query(`CREATE DATABASE ${database}`);
    const pool = this.connect({ database });
    await migrate(pool);
    await pool.query(script);
    return pool;
  }

  async close() {
    await Promise.all(this.#pools.map((pool) => pool.end()));
    this.#server?.kill("SIGINT");
    await this.#exited;
    rmSync(this.#directory, { recursive: true });
  }
}

/** The server that all suites share. */
export const postgres = new Postgres();

/** Opens the routes that have committed twice, because each test has its own handler under the same route. */
export function reopenRoutes(pool = postgres.pool) {
  return pool.query("UPDATE ringfence.history SET repeated_commits = '{}' WHERE repeated_commits <> '{}'");
}
