// Responses that a real cluster cannot be made to send on demand.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import { before, describe, it } from "node:test";
import { Process } from "../support/process.js";
import { serve } from "../support/servers.js";
import { SHORT_MS } from "../support/wait.js";
import { cluster, keep, token } from "./fixture.js";

const problem = (status, error, fields) => (_, response) =>
  response
    .writeHead(status)
    .end(JSON.stringify({ status, error, category: "unavailable", resolver: "wait", ...fields }));
const text = (status, body) => (_, response) => response.writeHead(status).end(body);
const events = (body) => (_, response) =>
  response.writeHead(200, { "Content-Type": "text/event-stream" }).end(body);
const silence = () => {};

async function clientOf(...responders) {
  const nodes = await Promise.all(responders.map((respond) => keep(serve(respond))));
  return cluster.connect({ url: nodes.map(({ url }) => url), token: "test" });
}

describe("transport", { concurrency: true, timeout: 120_000 }, () => {
  // This blocks the event loop, so it must not run beside a test with a timeout.
  before(() => cluster.cli("cluster", "certs", "--dir", "certs", "--name", "test", "--node", "1=127.0.0.1"));

  it("leaves the application's own fetch as it is", async () => {
    const { url } = await keep(serve(text(201, "")));
    const script = `require("ringfence");
      fetch("${url}", { method: "POST", body: "a", headers: { "Content-Length": "1" } })
        .then(({ status }) => console.log(String(status)));`;
    const application = new Process(process.execPath, ["-e", script], { cwd: import.meta.dirname });
    await application.exited;
    assert.equal(application.output, "201\n");
  });

  it("reports a timeout as unknown only for a write", async () => {
    const client = await clientOf(silence);
    await assert.rejects(client.request("POST", "/v1/runs", { key: "k", timeoutMs: SHORT_MS }), {
      name: "OutcomeUnknown",
      key: "k",
    });
    await assert.rejects(client.getRun("id", { timeoutMs: 200 }), { name: "Unavailable" });
  });

  it("does not send a request that was aborted while it waited for a connection", async () => {
    const { url, requests } = await keep(serve(text(200, "1")));
    const client = cluster.connect({ url, token: "test" });
    const controller = new AbortController();
    const aborted = client.request("POST", "/v1/aborted", { signal: controller.signal });
    controller.abort();
    await assert.rejects(aborted, { name: "AbortError" });

    await client.request("POST", "/v1/runs");
    assert.deepEqual(new Set(requests.map(({ path }) => path)), new Set(["/v1/runs"]));
  });

  it("retries rate limits, elections and proxy errors", async () => {
    const failures = [problem(429, "rate_limited"), problem(503, "no_leader"), text(502, "<html>")];
    const client = await clientOf((...exchange) => (failures.shift() ?? text(200, "1"))(...exchange));
    assert.equal(await client.request("POST", "/v1/runs"), 1);
    assert.deepEqual(failures, []);
  });

  it("keeps the doubt about an earlier send", async () => {
    for (const applied of ["no", "unknown"]) {
      const client = await clientOf(problem(503, "no_leader", { applied }), problem(403, "forbidden"));
      await assert.rejects(client.run("test"), { code: "forbidden", inDoubt: applied === "unknown" });
    }
    for (const respond of [problem(500, "internal"), text(200, "<html>")]) {
      await assert.rejects((await clientOf(respond)).run("test"), { name: "OutcomeUnknown" });
    }
  });

  it("resumes a stream after its last complete revision, on a node that still has it", async () => {
    const compacted = problem(410, "revision_compacted");
    const client = await clientOf(
      events("id: r1\ndata: [1]\n\ndata: [2]\n\n"),
      compacted,
      (request, response) =>
        events(`data: [2]\n\nid: r2\ndata: ["after ${request.headers["last-event-id"]}"]\n\n`)(
          request,
          response,
        ),
    );
    const batches = [];
    for await (const { events } of client.fences()) if (batches.push(events) === 2) break;
    assert.deepEqual(batches, [[1], [2, "after r1"]]);
    await assert.rejects((await clientOf(compacted, compacted)).watch(), { code: "revision_compacted" });
  });

  it("leaves a stream only if its node has promised heartbeats and stops sending them", async () => {
    const promise = { "Ringfence-Idle-Timeout-Ms": String(SHORT_MS) };
    const firstEvents = async (headers, beats) => {
      const slow = (request, response) => {
        response.writeHead(200, { "Content-Type": "text/event-stream", ...headers }).flushHeaders();
        const beat = () => beats && request.headers["ringfence-heartbeats"] && response.write(":\n\n");
        const timers = [setInterval(beat, 50)];
        if (beats || !headers)
          timers.push(setTimeout(() => response.write('id: r1\ndata: ["first"]\n\n'), SHORT_MS + 1000));
        response.on("close", () => timers.forEach(clearTimeout));
      };
      const client = await clientOf(slow, events('id: r1\ndata: ["second"]\n\n'));
      for await (const batch of client.fences()) return batch.events;
    };
    const cases = [firstEvents(promise, false), firstEvents(promise, true), firstEvents(undefined, false)];
    assert.deepEqual(await Promise.all(cases), [["second"], ["first"], ["first"]]);
  });

  it("does not take a web page for a stream", async () => {
    const { url } = await keep(serve(text(200, "<html>")));
    await assert.rejects(cluster.connect({ url, token: "test", timeoutMs: 100 }).watch(), {
      name: "Unavailable",
    });
  });

  it("reopens a rate-limited stream only after the requested time", async () => {
    const times = [];
    const limited = problem(429, "rate_limited", { retry_after_ms: 500 });
    const client = await clientOf((...exchange) =>
      (times.push(performance.now()) === 1 ? limited : events("id: r1\ndata: []\n\n"))(...exchange),
    );
    (await client.watch()).close();
    assert.ok(times[1] - times[0] >= 490, String(times));
  });

  it("rejects a request that it cannot send faithfully", async () => {
    const { url, requests } = await keep(serve(text(200, "1")));
    const client = cluster.connect({ url, token: "test", timeoutMs: 60_000 });
    const invalid = { name: "InvalidRequest", inDoubt: false };
    for (const command of [new URLSearchParams("a=1"), new Blob(["a"]), { f() {} }, new Date(NaN)])
      await assert.rejects(client.createOperation("key", { resource: "a", action: "b", command }), invalid);
    await assert.rejects(client.request("PO ST", "/v1/runs"), invalid);
    await assert.rejects(client.watch("a", { after: "r\n" }), invalid);
    assert.deepEqual(requests, []);
    await client.request("post", "/v1/runs");
    assert.ok(requests[0].headers["idempotency-key"]);
  });

  it("uses mutual TLS, and rejects an unknown CA", async (t) => {
    const files = ["ca", "node-1", "node-1-key"].map((name) =>
      join(cluster.directory, "certs", `${name}.pem`),
    );
    const [caFile, certFile, keyFile] = files;
    const [ca, cert, key] = files.map((file) => readFileSync(file));
    const server = createServer({ ca, cert, key, requestCert: true }, text(200, "1"));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());
    const url = `https://127.0.0.1:${server.address().port}`;
    assert.equal(await cluster.connect({ url, caFile, certFile, keyFile }).jwks(), 1);
    await assert.rejects(cluster.connect({ url, certFile, keyFile, timeoutMs: SHORT_MS }).jwks(), {
      name: "Unavailable",
      message: /certificate/,
    });
  });
});

describe("a server that is not ringfence", { timeout: 120_000 }, () => {
  it("has not served a write to which it responds with 404", async () => {
    for (const [status, name] of [
      [404, "Unavailable"],
      [500, "OutcomeUnknown"],
    ]) {
      const { url } = await keep(serve((_, response) => response.writeHead(status).end("no")));
      await assert.rejects(cluster.connect({ url, token }).run("test"), { name, message: /not a ringfence/ });
    }
  });
});
