import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { Process } from "../../sdk/typescript/test/support/process.js";
import { until } from "../../sdk/typescript/test/support/wait.js";

const PACKAGE = join(import.meta.dirname, `node_modules/@restatedev/restate-server-linux-${process.arch}`);
const NODES = [1, 2, 3];

// Fixed ports are free in the benchmark's own network namespace.
const peerOf = (node) => `127.0.0.1:${5120 + node}`;
const adminOf = (node) => `127.0.0.1:${9070 + node}`;
const ingressOf = (node) => `127.0.0.1:${8080 + node}`;

/** As in ringfence, a write is acknowledged once two of the three nodes have synced it. */
function configOf(node, partitions) {
  return `
    node-name = "node-${node}"
    force-node-id = ${node}
    auto-provision = ${node === 1}
    default-num-partitions = ${partitions}
    default-replication = 2
    disable-telemetry = true
    log-filter = "warn"
    listen-mode = "tcp"
    bind-address = "${peerOf(node)}"
    advertised-address = "http://${peerOf(node)}"
    admin.bind-address = "${adminOf(node)}"
    ingress.bind-address = "${ingressOf(node)}"
    log-server.rocksdb-disable-wal-fsync = false
    metadata-client.addresses = ${JSON.stringify(NODES.map((each) => `http://${peerOf(each)}`))}`;
}

/** A cluster of `restate-server` processes. */
export class RestateCluster {
  nodes = [];
  #directory = mkdtempSync(join(tmpdir(), "restate-"));

  /** Returns the URLs for a worker. */
  async start(partitions) {
    assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "run this through scripts/bench jobs");
    this.nodes = NODES.map((node) => this.#startNode(node, partitions));

    try {
      // This query succeeds once every partition is running.
      await until("Restate is ready", () => this.#query("SELECT count(*) FROM sys_invocation"));
      for (const node of NODES)
        await until(
          "Restate is ready",
          async () => (await fetch(`http://${ingressOf(node)}/restate/health`)).ok,
        );
    } catch (cause) {
      throw new Error(this.nodes.map((node) => node.output).join("\n"), { cause });
    }
    return { admin: `http://${adminOf(1)}`, ingress: `http://${ingressOf(1)}` };
  }

  #startNode(node, partitions) {
    const file = join(this.#directory, `node-${node}.toml`);
    writeFileSync(file, configOf(node, partitions));
    return new Process(join(PACKAGE, "bin/restate-server"), ["--config-file", file], {
      cwd: this.#directory,
      env: { HOME: this.#directory, DO_NOT_TRACK: "1" },
    });
  }

  async #query(query) {
    const response = await fetch(`http://${adminOf(1)}/query`, {
      method: "POST",
      headers: { "Content-Type": "application/json", Accept: "application/json" },
      body: JSON.stringify({ query }),
    });
    if (!response.ok) throw new Error(await response.text());
    return (await response.json()).rows;
  }

  async close() {
    await Promise.all(this.nodes.map((node) => node.kill()));
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
