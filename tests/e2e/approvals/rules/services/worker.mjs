// Takes a job and sends one write, for whose approval it waits. Prints the response's body.
import { createRequire } from "node:module";

const require = createRequire(`${process.env.SOURCE}/sdk/typescript/package.json`);
const { Client, WriteRejected, guardFetch } = require("ringfence");
const [id, method, url, body] = process.argv.slice(2);

async function write(job) {
  const headers = { "Content-Type": "application/json" };
  const response = await guardFetch(job, { waitMs: 120_000 })(url, { method, headers, body });
  console.log(await response.text());
}

await new Client().take(id, { ttlMs: 120_000 }, async (job) => {
  try {
    await job.step("write", null, () => write(job));
  } catch (error) {
    if (!(error instanceof WriteRejected)) throw error;
  }
});
