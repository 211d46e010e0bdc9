// A busy client's writes share a connection. A pause can close it, so each test repeats its call until one has used it.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { createServer as createTlsServer } from "node:tls";
import { Send, NotSent } from "../../dist/transport/send.js";
import { GREETING, giveUpFrame, ResponseParser } from "../../dist/transport/frames.js";
import { Multiplexer } from "../../dist/transport/multiplexer.js";
import { until } from "../support/wait.js";
import { cluster, collect, keep, newScope, throughProxy, token } from "./fixture.js";

/** Passes TCP through to the node. `onPacket` sees each packet of a multiplexed connection before the node does. */
async function relay({ onPacket = () => {}, server = createServer(), event = "connection" } = {}) {
  const [packets, sockets] = [[], []];
  server.on(event, (client) => {
    const node = connect({ host: "127.0.0.1", port: new URL(cluster.urls[0]).port, noDelay: true });
    sockets.push(client.setNoDelay(), node);
    client.on("error", () => {}).on("close", () => node.destroy());
    node.on("error", () => client.destroy()).pipe(client);

    let isMultiplexed;
    client.on("data", (packet) => {
      isMultiplexed ??= packet.equals(GREETING);
      if (isMultiplexed) packets.push(packet);
      if (isMultiplexed) onPacket(packet, { client, node });
      node.write(packet);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");

  const close = () => [server.close(), ...sockets.map((socket) => socket.destroy())];
  await keep({ close });
  const hasCarried = (text) => packets.some((packet) => packet.includes(text));
  return { url: `http://127.0.0.1:${server.address().port}`, packets, hasCarried };
}

const createRun = (client, name, options) =>
  client.request("POST", "/v1/runs", { body: { name }, ...options });
/** A write that costs the node no log entry. */
const poke = (client) => client.request("POST", "/v1/poke").catch((error) => assert.equal(error.status, 404));
const keepBusy = (client) => Promise.all(Array.from({ length: 33 }, () => poke(client)));

/** Calls `action` with a new name until that name has passed through a multiplexed connection. */
async function multiplexed(client, { hasCarried }, action) {
  for (;;) {
    await keepBusy(client);
    const name = randomUUID();
    const result = await action(name);
    if (hasCarried(name)) return { name, result };
  }
}

describe("a busy client", { concurrency: true, timeout: 120_000 }, () => {
  it("sends the writes of concurrent jobs in one packet, and gives each its own response", async () => {
    const front = await relay();
    const client = cluster.connect({ url: front.url, token });
    async function runJob(name) {
      const [id, result] = [await client.assignJob(name, newScope()), `${name} größer 🙂`.repeat(500)];
      const step = (lease) => lease.step("plan", name, () => result, { rerunnable: true });
      assert.equal(await client.take(id, { ttlMs: 60_000 }, step), result);
    }

    const isShared = (packet) => ["-1", "-2", "-3"].every((end) => packet.includes(`${end}","write_set"`));
    while (!front.packets.some(isShared))
      await multiplexed(client, front, (name) =>
        Promise.all([1, 2, 3].map((number) => runJob(`${name}-${number}`))),
      );
  });

  it("uses HTTP for a request that the node would not accept in a frame", async () => {
    const front = await relay();
    const client = cluster.connect({ url: front.url, token });
    const large = "x".repeat(70_000);
    await multiplexed(client, front, (name) =>
      Promise.all([
        assert.rejects(createRun(client, large), { name: "InvalidRequest" }),
        createRun(client, name),
        assert.rejects(client.request("POST", "/v1/<odd>")),
      ]),
    );
    assert.deepEqual(["x".repeat(100), "<odd>"].filter(front.hasCarried), []);
  });

  for (const [fault, lose] of [
    [
      "closes",
      ({ client, node }) =>
        node
          .unpipe()
          .once("data", () => client.destroy())
          .resume(),
    ],
    ["falls silent", ({ node }) => node.unpipe().resume()],
  ])
    it(`repeats a write under its key on another connection if the shared one ${fault}`, async () => {
      const front = await relay({ onPacket: (packet, ends) => packet.includes("/v1/runs") && lose(ends) });
      const client = cluster.connect({ url: front.url, token, timeoutMs: 60_000 });
      const { name, result } = await multiplexed(client, front, (name) => createRun(client, name));

      const runs = (await collect(client.runs())).filter((run) => run.name === name);
      assert.deepEqual(
        runs.map(({ id }) => id),
        [result.id],
      );
    });

  it("reports a doubt about a write whose connection has closed", async () => {
    const cut = (packet, { client }) => packet.includes("/v1/runs") && client.destroy();
    const front = await relay({ onPacket: cut });
    const client = cluster.connect({ url: front.url, token });
    const { result } = await multiplexed(client, front, (name) =>
      client.request("POST", "/v1/runs", { body: { name, unknown: 1 } }).catch((error) => error),
    );
    assert.deepEqual([result.code, result.inDoubt], ["unknown_field", true]);
  });

  it("reports a write as not sent if its connection closes before its packet", async () => {
    const { url } = await relay();
    const multiplexer = new Multiplexer(url, ({ hostname, port }, done) => {
      const socket = connect(port, hostname, () => done(null, socket));
    });
    const [send, request] = [new Send(0), { method: "POST", path: "/v1/poke", headers: {} }];
    const response = send.start(() => {});

    await until("the connection takes the write", () => {
      const isTaken = Array.from({ length: 33 }).some(() => multiplexer.dispatch(request, send));
      if (isTaken) multiplexer.close();
      return isTaken;
    });
    await assert.rejects(response, NotSent);
  });

  it("withholds a write that is aborted before its packet, and stops waiting for one that is aborted later", async () => {
    let late;
    const front = await relay({ onPacket: (packet) => packet.includes("/v1/runs") && late.abort() });
    const client = cluster.connect({ url: front.url, token });
    const { result } = await multiplexed(client, front, (name) => {
      const early = new AbortController();
      late = new AbortController();
      const calls = [
        createRun(client, "early", { signal: early.signal }),
        createRun(client, name, { signal: late.signal }),
      ];
      early.abort();
      return Promise.allSettled(calls);
    });

    assert.deepEqual(
      result.map(({ reason }) => reason?.name),
      ["AbortError", "AbortError"],
    );
    assert.ok(!front.hasCarried('"early"'));
  });

  it("shares a connection with mutual TLS", async () => {
    cluster.cli("cluster", "certs", "--dir", "shared", "--name", "test", "--node", "1=127.0.0.1");
    const files = ["ca", "node-1", "node-1-key"].map((name) =>
      join(cluster.directory, "shared", `${name}.pem`),
    );
    const [[caFile, certFile, keyFile], [ca, cert, key]] = [files, files.map((file) => readFileSync(file))];
    const server = createTlsServer({ ca, cert, key, requestCert: true });
    const front = await relay({ server, event: "secureConnection" });

    const client = cluster.connect({
      url: front.url.replace("http", "https"),
      token,
      caFile,
      certFile,
      keyFile,
    });
    const { name, result } = await multiplexed(client, front, (name) => createRun(client, name));
    assert.equal(result.name, name);
  });

  it("keeps to HTTP behind an HTTP proxy", async () => {
    const { client, sent } = await throughProxy();
    for (let round = 0; round < 3; round++) await keepBusy(client);
    assert.equal(new Set(sent("/v1/poke").map(({ headers }) => headers["idempotency-key"])).size, 99);
  });
});

describe("a busy client in a traced process", { timeout: 120_000 }, () => {
  it("shows every request to the tracer", async (t) => {
    const front = await relay();
    const client = cluster.connect({ url: front.url, token });
    await multiplexed(client, front, (name) => createRun(client, name));

    const paths = [];
    const trace = ({ request }) => paths.push(request.path);
    subscribe("undici:request:create", trace);
    t.after(() => unsubscribe("undici:request:create", trace));
    await poke(client);
    assert.ok(paths.includes("/v1/poke"));
  });
});

describe("the parser of frames", () => {
  const head = [1, 0xac, 2, 0xc8, 1, 1, 10, ...Buffer.from("connection"), 5, ...Buffer.from("close")];
  const frame = Buffer.from([head.length + 2, 0, 0, 0, ...head, ...Buffer.from("{}")]);

  it("finds the responses wherever the bytes are split", () => {
    const [bytes, response] = [
      Buffer.concat([frame, frame]),
      { call: 300, status: 200, isLast: true, body: Buffer.from("{}") },
    ];
    for (let at = 1; at < bytes.length; at++) {
      const parser = new ResponseParser();
      assert.deepEqual(
        [...parser.push(bytes.subarray(0, at)), ...parser.push(bytes.subarray(at))],
        [response, response],
      );
    }
  });

  it("rejects anything else", () => {
    const truncated = Buffer.from([8, 0, 0, 0, ...head.slice(0, 8)]);
    for (const bytes of [Buffer.from("HTTP/1.1 400"), giveUpFrame(1), truncated])
      assert.throws(() => new ResponseParser().push(bytes), /malformed/);
  });
});
