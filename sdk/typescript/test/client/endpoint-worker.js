// One attempt at a job of tests/e2e/jobs/endpoints, whose `worker.py` is the same in Python.
import {
  Client as McpClient,
  SdkHttpError,
  StreamableHTTPClientTransport,
} from "@modelcontextprotocol/client";
import { ApprovalPending, Client, guardFetch } from "ringfence";
import { isGraphqlRead } from "ringfence/graphql";
import { mcpReads } from "ringfence/json-rpc";

const DOCUMENT = `
  query show($id: ID!) { result: show(id: $id) }
  mutation append($id: ID!, $text: String!) { result: append(id: $id, text: $text) }`;
const { cluster, token, job: jobId, url, id, text, reads, retries } = JSON.parse(process.argv[2]);
const seen = { results: [], error: null };

function graphqlClient(job) {
  const fetch = guardFetch(job, { read: isGraphqlRead });
  return async (operationName, variables) => {
    const body = JSON.stringify({ query: DOCUMENT, operationName, variables });
    const headers = { "Content-Type": "application/json" };
    const response = await fetch(new Request(url, { method: "POST", headers, body }));
    return response.ok ? (await response.json()).data.result : response.text();
  };
}

async function mcpClient(job) {
  const client = new McpClient({ name: "worker", version: "1" });
  const fetch = guardFetch(job, { read: mcpReads(["show"]) });
  await client.connect(new StreamableHTTPClientTransport(new URL(url), { fetch }));
  return (name, args) =>
    client.callTool({ name, arguments: args }).then(
      ({ content }) => content[0].text,
      (error) => (error instanceof SdkHttpError ? error.message : Promise.reject(error)),
    );
}

async function work(job) {
  const call = await (url.endsWith("/mcp") ? mcpClient : graphqlClient)(job);
  async function edit() {
    for (let count = 0; count < reads; count++) await call("show", { id });
    try {
      seen.results.push(await call("append", { id, text }));
    } catch (error) {
      if (error instanceof ApprovalPending) seen.results.push("pending");
      throw error;
    }
  }
  await job.step("append", id, () => (retries ? job.retryOnConflict(edit) : edit()));
}

const client = new Client({ url: cluster, token });
await client.take(jobId, { ttlMs: 60_000 }, work).catch((error) => (seen.error = error.name));
await client.close();
process.stdout.write(JSON.stringify(seen), () => process.exit());
