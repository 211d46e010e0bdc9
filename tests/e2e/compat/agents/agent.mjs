// Calls a run-once function for each kind of ending, and prints the outcomes and the executed slots.
// With a `store`, this program has written the intent stores of the fixtures.
import { pathToFileURL } from "node:url";

const { Client, Failed } = await import(pathToFileURL(process.argv[2]));

const results = { größer: { id: 9, notes: [null, 0.25] }, large: "x".repeat(200_000) };
const executed = [];
const outcomes = {};
const client = new Client();
const deploy = client.once(
  { resource: ({ number }) => `app/typescript/${number}`, action: "deploy", slot: ({ slot }) => slot },
  ({ slot }) => {
    executed.push(slot);
    if (slot === "failed") throw new Failed("rejected by the target");
    if (slot === "crashed") throw new RangeError("lost the response");
    return results[slot];
  },
);

for (const [number, slot] of [...Object.keys(results), "failed", "crashed"].entries())
  outcomes[slot] = await deploy({ number, slot }).catch((error) => error.name);
await client.close();
console.log(JSON.stringify({ outcomes, executed }));
