// Calls a run-once function with one write twice, in a job if an ID is given. Prints the error of each call.
import { createRequire } from "node:module";

const require = createRequire(`${process.env.SOURCE}/sdk/typescript/package.json`);
const { Client, guardFetch } = require("ringfence");
const [resource, action, slot, method, url, job] = process.argv.slice(2);

async function callTwice(owner) {
  const options = { resource, action, slot, command: () => null, approvalWaitMs: 120_000 };
  const write = owner.once(options, async (isStrict, attempt) => {
    const response = await guardFetch(attempt)(url, { method });
    if (isStrict && !response.ok) throw new Error("failed");
  });
  const errors = [];
  for (const isStrict of [false, true]) {
    const call = job ? owner.step("write", null, () => write(isStrict)) : write(isStrict);
    await call.catch((error) => errors.push(`${error.name}: ${error.message}`));
  }
  console.log(JSON.stringify(errors));
}

const client = new Client();
if (job) await client.take(job, { ttlMs: 120_000 }, (lease) => callTwice(lease));
else await callTwice(client);
