import { spawn } from "node:child_process";
import { once } from "node:events";
import { resolve } from "node:path";
import { until } from "./wait.js";

const repository = resolve(import.meta.dirname, "../../../..");
const binaries = resolve(repository, process.env.RINGFENCE_BIN_DIR ?? "target/debug");
// Tests must not reach a cluster that the developer's shell points at.
for (const name of Object.keys(process.env))
  if (/^RINGFENCE_(?!BIN_DIR)/.test(name)) delete process.env[name];

const children = new Set();
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

export const binary = (name) => resolve(binaries, name);

/** A child process with captured output, which does not outlive the tests. */
export class Process {
  output = "";

  constructor(program, args, { env, cwd } = {}) {
    this.child = spawn(program, args, { cwd, env: { PATH: process.env.PATH, ...env } });
    children.add(this.child);
    this.exited = once(this.child, "close").finally(() => children.delete(this.child));
    for (const stream of [this.child.stdout, this.child.stderr])
      stream.on("data", (data) => (this.output += data));
  }

  /** Waits for output, and returns the pattern's first group. */
  async printed(pattern) {
    await until(
      `the process prints ${pattern}`,
      () => pattern.test(this.output) || !children.has(this.child),
    );
    const match = pattern.exec(this.output);
    if (!match) throw new Error(`the process exited without printing ${pattern}:\n${this.output}`);
    return match[1];
  }

  signal(name) {
    this.child.kill(name);
  }

  async kill() {
    this.signal("SIGKILL");
    await this.exited;
  }
}
