import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client } from "ringfence";
import { binary, Process } from "./process.js";
import { until } from "./wait.js";

/** An open connection keeps the system from reassigning the port, but lets a node bind it with SO_REUSEADDR. */
async function reserveAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  connect(port, "127.0.0.1").unref();
  const [socket] = await once(server, "connection");
  socket.unref();
  server.close();
  return `127.0.0.1:${port}`;
}

/** A cluster of `ringfence serve` processes. */
export class Cluster {
  directory = mkdtempSync(join(tmpdir(), "ringfence-ts-"));
  nodes = [];
  #operatorToken = randomUUID();
  #clients = [];

  static async start(size = 3) {
    const cluster = new Cluster();
    try {
      await cluster.#start(size);
    } catch (error) {
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  async #start(size) {
    writeFileSync(join(this.directory, "operator.token"), this.#operatorToken, { mode: 0o600 });
    this.cli("cluster", "keygen", "signing.pem");
    this.cli("audit", "keygen", "audit.key");
    for (let id = 1; id <= size; id++) {
      const api = await reserveAddress();
      this.nodes.push({ id, api, url: `http://${api}`, peer: await reserveAddress() });
    }
    await Promise.all(this.nodes.map((node) => this.startNode(node, node.id === 1 ? ["--bootstrap"] : [])));
  }

  get urls() {
    return this.nodes.map((node) => node.url);
  }

  cli(...args) {
    execFileSync(binary("ringfence"), args, { cwd: this.directory, stdio: "pipe" });
  }

  async startNode(node, args = []) {
    const file = join(this.directory, `node-${node.id}.toml`);
    const config = `
      node = { id = ${node.id}, data_dir = "node-${node.id}" }
      api.listen = "${node.api}"
      peer.listen = "${node.peer}"
      cluster.initial = ${JSON.stringify(this.nodes.map(({ id, peer }) => `${id}=${peer}`))}
      auth.operator_token_file = "operator.token"
      audit.key_file = "audit.key"
      signing.key_files = ["signing.pem"]`;
    writeFileSync(file, config);
    node.process = new Process(binary("ringfence"), ["serve", "--config", file, ...args]);
    await until(`node ${node.id} is ready`, async () => (await fetch(`${node.url}/readyz`)).ok).catch(
      (cause) => {
        throw new Error(node.process.output, { cause });
      },
    );
  }

  async leader() {
    const operator = this.connect({ token: this.#operatorToken });
    const id = await until(
      "there is a leader",
      async () => (await operator.request("GET", "/v1/cluster")).leader,
    );
    return this.nodes[id - 1];
  }

  async token(role, name = role, tenant = "default") {
    const operator = this.connect({ token: this.#operatorToken });
    const body = { name, role, tenant };
    // A new cluster may have no leader yet.
    return until(
      "a token is issued",
      async () => (await operator.request("POST", "/v1/tokens", { body })).secret,
    );
  }

  /** Returns a client that is closed with the cluster. */
  connect(options) {
    const client = new Client({ url: this.urls, ...options });
    this.#clients.push(client);
    return client;
  }

  async client(role, options) {
    return this.connect({ token: await this.token(role), ...options });
  }

  async close() {
    await Promise.all(this.#clients.map((client) => client.close()));
    await Promise.all(this.nodes.map((node) => node.process?.kill()));
    rmSync(this.directory, { recursive: true, force: true });
  }
}
