// Runs the steps of a strict job without finishing it, and prints their results and the executed steps.
import { pathToFileURL } from "node:url";

const { Client } = await import(pathToFileURL(process.argv[2]));

// The history has a digest of each step's arguments, which a later SDK must compute in the same way.
const steps = { plain: 7, nested: { z: [1.5, null, true], a: "größer" } };
const interruption = new Error("interrupted");
const executed = [];
const results = {};
const client = new Client();
const options = { expiresInMs: 3_600_000 };

try {
  await client.take(await client.assignJob("typescript", "app/jobs/typescript", options), async (lease) => {
    for (const [step, value] of Object.entries(steps))
      results[step] = await lease.step(step, value, () => {
        executed.push(step);
        return [value, "kg"];
      }, { rerunnable: true });
    throw interruption;
  });
} catch (error) {
  if (error !== interruption) throw error;
}
await client.close();
console.log(JSON.stringify({ results, executed }));
