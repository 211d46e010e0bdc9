// Compares jobs of HTTP writes on ringfence and Restate. ../README.md describes the method.
import { availableParallelism } from "node:os";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Cluster } from "../../sdk/typescript/test/support/cluster.js";
import { report } from "./report.js";
import { RestateCluster } from "./restate.js";
import { System } from "./system.js";
import { Target } from "./target.js";

const SDK = resolve(import.meta.dirname, "../../sdk/typescript");
const IDLE_MS = 2000;

function readOptions() {
  const { values } = parseArgs({
    options: {
      rounds: { type: "string", default: "6" },
      seconds: { type: "string", default: "2" },
      "warm-up": { type: "string", default: "25" },
      "at-once": { type: "string", default: "1,32" },
      steps: { type: "string", default: "5" },
      padding: { type: "string", default: "1" },
      partitions: { type: "string", default: "1" },
      alone: { type: "boolean" },
      against: { type: "string" },
      profile: { type: "string" },
    },
  });
  function count(name, text = values[name]) {
    if (!/^[1-9]\d*$/.test(text)) throw new Error(`--${name} is ${text}; pass a positive integer`);
    return Number(text);
  }

  return {
    ...values,
    rounds: count("rounds"),
    seconds: count("seconds"),
    warmUpSeconds: count("warm-up"),
    steps: Array.from({ length: count("steps") }, (_, index) => `write-${index + 1}`),
    paddingBytes: count("padding"),
    partitions: count("partitions"),
    loads: values["at-once"].split(",").map((text) => count("at-once", text)),
  };
}

/** Adds everything that it starts to `resources`, so that the caller can close it after a failure too. */
async function startSystems(target, resources, { alone, against, partitions, profile, steps, paddingBytes }) {
  const systems = [];
  async function add(name, nodes, settings) {
    const system = new System(name, nodes, profile);
    resources.push(system);
    systems.push(system);
    await system.call({ target, steps, paddingBytes, ...settings });
  }

  const cluster = await Cluster.start();
  resources.push(cluster);
  const nodes = cluster.nodes.map((node) => node.process);
  const settings = { kind: "ringfence", urls: cluster.urls, token: await cluster.token("orchestrator") };
  await add("ringfence", nodes, { ...settings, sdk: SDK });
  if (against) await add("other SDK", nodes, { ...settings, sdk: resolve(against) });

  if (!alone) {
    const restate = new RestateCluster();
    resources.push(restate);
    const urls = await restate.start(partitions);
    await add("Restate", restate.nodes, { kind: "restate", ...urls });
  }

  await add("bare requests", [], { kind: "bare" });
  return systems;
}

/** The order rotates and then reverses, so that neither the machine's speed nor a predecessor favours one system. */
async function measureRounds(systems, target, count, load) {
  const rounds = Array.from({ length: count }, () => ({}));
  for (const [number, round] of rounds.entries()) {
    const first = number % systems.length;
    const order = [...systems.slice(first), ...systems.slice(0, first)];
    if (Math.floor(number / systems.length) % 2) order.reverse();
    for (const system of order) round[system.name] = await system.measure(target, load);
  }
  return rounds;
}

/** An idle cluster takes this CPU time from the other systems' rounds. */
async function reportIdleLoad(systems) {
  const startMs = systems.map((system) => system.nodesCpuMs);
  await sleep(IDLE_MS);

  console.log("\n## Idle nodes\n");
  for (const [index, { name, nodesCpuMs }] of systems.entries()) {
    const percent = (100 * (nodesCpuMs - startMs[index])) / IDLE_MS;
    if (nodesCpuMs > 0) console.log(`- ${name}: ${percent.toFixed(0)}% of a core`);
  }
}

const options = readOptions();
const { rounds, seconds, warmUpSeconds, loads } = options;
const target = new Target(options.steps);
const resources = [];
try {
  const systems = await startSystems(await target.listen(), resources, options);
  console.log(
    `Node.js ${process.version} on ${availableParallelism()} cores. Medians of ${rounds} rounds of ${seconds} s.`,
  );

  await measureRounds(systems, target, 1, { atOnce: Math.max(...loads), seconds: warmUpSeconds });
  for (const atOnce of loads)
    report(atOnce, await measureRounds(systems, target, rounds, { atOnce, seconds }));
  await reportIdleLoad(systems);
  target.check([]);
} finally {
  for (const resource of resources.reverse()) await resource.close();
}
