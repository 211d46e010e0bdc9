import { fork } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const CLOCK_TICK_MS = 10;

function cpuMsOf({ child }) {
  const fields = readFileSync(`/proc/${child.pid}/stat`, "utf8").split(") ").at(-1).split(" ");
  const [userTicks, systemTicks] = fields.slice(11, 13).map(Number);
  return (userTicks + systemTicks) * CLOCK_TICK_MS;
}

/** A worker process, and the processes of the nodes that it uses. */
export class System {
  #nodes;
  #worker;
  #exited;

  constructor(name, nodes, profileDirectory) {
    this.name = name;
    this.#nodes = nodes;

    const profiling = [
      "--cpu-prof",
      `--cpu-prof-dir=${profileDirectory}`,
      `--cpu-prof-name=${name}.cpuprofile`,
    ];
    this.#worker = fork(join(import.meta.dirname, "worker.js"), {
      execArgv: profileDirectory ? profiling : [],
      // Restate's SDK would log two lines for each job.
      env: { NODE_ENV: "production", RESTATE_LOGGING: "ERROR" },
    });
    this.#exited = once(this.#worker, "exit");
  }

  get nodesCpuMs() {
    return this.#nodes.reduce((total, node) => total + cpuMsOf(node), 0);
  }

  async call(message) {
    this.#worker.send(message);
    const [reply] = await Promise.race([once(this.#worker, "message"), this.#exited.then(() => [])]);
    if (!reply) throw new Error(`the worker of ${this.name} has exited`);
    return reply;
  }

  /** Runs and checks one round. Returns its jobs per second, and its CPU times per job. */
  async measure(target, load) {
    const startCpuMs = this.nodesCpuMs;
    const { jobs, elapsedMs, cpuMs } = await this.call(load);
    const nodesMs = (this.nodesCpuMs - startCpuMs) / jobs.length;

    target.check(jobs);
    return {
      jobs: jobs.length,
      rate: (jobs.length * 1000) / elapsedMs,
      workerMs: cpuMs / jobs.length,
      nodesMs,
    };
  }

  async close() {
    if (this.#worker.connected) this.#worker.disconnect();
    await this.#exited;
  }
}
