import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import ky from "ky";
import { gatewayFetch, guardFetch } from "ringfence";
import { Request as OtherRequest } from "undici";
import { binary, Process } from "../support/process.js";
import { proxy, serve } from "../support/servers.js";
import { until } from "../support/wait.js";
import {
  approve,
  approver,
  client,
  cluster,
  collect,
  creation,
  json,
  keep,
  membersUrl,
  newRun,
  newScope,
  service,
  versionOf,
  shouldRetry,
} from "./fixture.js";

describe("guardFetch", { timeout: 120_000 }, () => {
  it("reports a lost response with the key that replays it", async (t) => {
    const scope = newScope();
    const send = guardFetch(await (await newRun(t)).lease(scope));
    const lossy = await keep(proxy(service, () => true));
    const error = await send(membersUrl(scope, lossy.url), creation()).catch((error) => error);
    assert.equal(error.name, "OutcomeUnknown");
    const retry = await send(new Request(membersUrl(scope), creation({ "Idempotency-Key": error.key })));
    assert.equal(retry.headers.get("Idempotency-Replayed"), "true");
    assert.equal(await versionOf(scope), '"1"');
  });

  it("adds the grant to a Request of the undici package", async (t) => {
    const scope = newScope();
    const send = guardFetch(await (await newRun(t)).lease(scope));
    assert.equal((await send(new OtherRequest(membersUrl(scope), creation()))).status, 200);
    assert.equal(await versionOf(scope), '"1"');
  });

  it("sends no grant with a read, to a redirect or after a loss", async (t) => {
    const lease = await (await newRun(t)).lease(newScope());
    const { url, requests } = await keep(
      serve(({ method }, response) =>
        response.writeHead(method === "GET" ? 200 : 307, { Location: "/next" }).end(),
      ),
    );
    const send = guardFetch(lease);
    await send(url);
    assert.equal((await send(url, creation())).status, 307);
    await lease.release();
    await assert.rejects(send(url, creation()), { name: "LeaseLost" });
    assert.deepEqual(
      requests.map(({ headers }) => "ringfence-grant" in headers),
      [false, true],
    );
  });
});

describe("gatewayFetch", { timeout: 120_000 }, () => {
  let upstream, gateway, url;
  const received = (scope) =>
    upstream.requests.filter(({ path }) => path === `/${scope}`).map(({ body }) => body);

  before(async () => {
    upstream = await keep(
      serve(({ path }, response) => (path.endsWith("/lost") ? response.destroy() : response.end("done"))),
    );
    const file = join(cluster.directory, "gateway.toml");
    const config = `
      listen = "127.0.0.1:0"
      limits.wait_ms = 100
      [upstreams.api]
      mode = "explicit"
      url = "${upstream.url}"
      routes = [
        { method = "GET", path = "/group/{id}", resource = "group/{id}" },
        { method = "PUT", path = "/group/{id}", resource = "group/{id}", action = "replace", version.required = false },
        { method = "POST", path = "/group/{id}", resource = "group/{id}", action = "add" },
      ]
      [upstreams.plain]
      mode = "transparent"
      url = "${upstream.url}"
      routes = [
        { method = "GET", path = "/group/{id}", resource = "group/{id}" },
        { method = "PUT", path = "/group/{id}", resource = "group/{id}", action = "replace" },
        { method = "POST", path = "/group/{id}/lost", resource = "group/{id}", action = "create", creates = true },
      ]`;
    writeFileSync(file, config);
    const env = { RINGFENCE_URL: cluster.urls.join(), RINGFENCE_TOKEN: await cluster.token("gateway") };
    gateway = new Process(binary("ringfence"), ["gateway", "--config", file], { env });
    url = await gateway.printed(/^listening (\S+)\n/m);
  });
  after(() => gateway.kill());

  it("reads, and writes once per key under a lease", async (t) => {
    const [run, scope] = [await newRun(t), newScope()];
    const send = gatewayFetch(run, { url, waitMs: 60_000 });
    const put = () => send(`/api/${scope}`, json("PUT", {}, { "Idempotency-Key": run.id }));
    assert.equal(await (await send(`/api/${scope}`)).text(), "done");
    assert.equal((await put()).headers.get("Ringfence-Error"), "out_of_scope");
    await run.lease(scope, async () =>
      assert.deepEqual([(await put()).status, (await put()).status], [200, 200]),
    );
    assert.deepEqual(received(scope), ["", "{}"]);
  });

  it("resends a write until it is approved", async (t) => {
    const [run, scope] = [await newRun(t), newScope()];
    await run.lease(scope);
    const response = gatewayFetch(run, { url, waitMs: 60_000 })(
      new Request(`${url}/api/${scope}`, json("POST", { member: "bob" })),
    );
    const pending = async () =>
      (await collect(approver.approvals({ state: "pending" }))).find(({ resource }) => resource === scope);
    const approval = await until("approval is requested", pending);
    assert.deepEqual(received(scope), []);
    await approve(approval);
    assert.equal((await response).status, 200);
    assert.deepEqual(received(scope), ['{"member":"bob"}']);
  });

  it("needs no lease in transparent mode, and waits for another run's", async (t) => {
    const [run, holder, scope] = [await newRun(t), await newRun(t), newScope()];
    const send = gatewayFetch(run, { url, waitMs: 60_000 });
    assert.equal(await (await send(`/plain/${scope}`)).text(), "done");
    const lease = await holder.lease(scope);
    const response = send(`/plain/${scope}`, json("PUT", {}));
    const rejected = async () =>
      (await run.getResource(scope)).writes?.find(({ role }) => role === "rejected");
    const write = await until("the write is rejected", rejected);
    assert.equal(write.request, `PUT /plain/${scope}`);
    assert.ok(write.detail.includes(holder.id));
    await lease.release();
    assert.equal((await response).status, 200);
    // The gateway reads the object itself before and after the write, to notice an edit at the upstream.
    assert.deepEqual(received(scope), ["", "", "{}", ""]);
  });

  it("lets a transparent upstream recognize a retry without a key", async (t) => {
    const [run, scope] = [await newRun(t), newScope()];
    const send = gatewayFetch(run, { url, addKey: false, waitMs: 60_000 });
    const create = async () => (await send(`/plain/${scope}/lost`, json("POST", {}))).json();
    const [first, retry] = [await create(), await create()];
    assert.deepEqual([retry.error, retry.operation], ["outcome_unknown", first.operation]);
    assert.deepEqual(received(`${scope}/lost`), ["{}"]);
    const { state, is_settled } = await run.getOperation(first.operation);
    assert.deepEqual([state, is_settled], ["unknown", true]);
  });

  for (const name of ["api", "plain"]) {
    it(`sends ky's retry to /${name} once, and an equal write again`, async (t) => {
      const [run, scope] = [await newRun(t), newScope()];
      await run.lease(scope);
      const lossy = await keep(proxy(url, ({ method }) => method === "PUT" && lossy.requests.length === 2));
      const api = ky.create({
        fetch: gatewayFetch(run, { url: lossy.url, waitMs: 60_000 }),
        retry: { shouldRetry },
        timeout: false,
      });
      const address = `${lossy.url}/${name}/${scope}`;
      await api.get(address).text();
      for (const count of [1, 2]) {
        await api.put(address, { json: {} });
        assert.equal(received(scope).filter(Boolean).length, count);
      }
    });
  }

  it("sends a job's write once, although two workers make it", async () => {
    const scope = newScope();
    const jobId = await client.assignJob(scope, scope, { workers: ["second"] });
    const second = cluster.connect({ token: await cluster.token("orchestrator", "second") });
    const put = (lease) => gatewayFetch(lease, { url, waitMs: 60_000 })(`/api/${scope}`, json("PUT", {}));
    const step = (after) => (lease) => lease.step("put", null, () => put(lease).then(after));
    await assert.rejects(
      client.take(
        jobId,
        step(() => Promise.reject(new RangeError())),
      ),
      RangeError,
    );
    assert.equal(
      await second.take(
        jobId,
        step(({ headers }) => headers.get("Idempotency-Replayed")),
      ),
      "true",
    );
    assert.deepEqual(received(scope), ["{}"]);
  });

  it("keeps the credential from other origins", async (t) => {
    await assert.rejects(gatewayFetch(await newRun(t), { url })(upstream.url), {
      name: "ConfigurationError",
    });
  });
});
