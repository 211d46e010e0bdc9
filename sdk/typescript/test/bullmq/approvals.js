// Jobs that wait for an approver in BullMQ, whose messages have a single attempt.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Queue, Worker } from "bullmq";
import {
  ApprovalPending,
  AssignmentFinished,
  AssignmentPaused,
  gatewayFetch,
  guardFetch,
  Unavailable,
} from "ringfence";
import { assignedProcessor } from "ringfence/bullmq";
import { until } from "../support/wait.js";

class Scenario {
  constructor(parts, name) {
    Object.assign(this, parts, { name });
  }

  async submit(data = {}) {
    this.jobId = await this.client.assignJob(this.name, `order/${this.name}`);
    this.message = await this.queue.add(this.name, { jobId: this.jobId, ...data });
  }

  /** Returns the ID of the request once the job has paused for it. */
  paused() {
    return until(`${this.name} waits`, async () => (await this.client.getJob(this.jobId)).waits_for?.[0]);
  }

  async approve(id) {
    await this.approver.approve(id, (await this.approver.getApproval(id)).fingerprint);
  }

  async ended(state) {
    await until(`${this.name} is ${state}`, async () => (await this.message.getState()) === state);
    return this.queue.getJob(this.message.id);
  }

  async shipped() {
    assert.equal((await this.ended("completed")).returnvalue, 201);
    assert.deepEqual(await this.shop.effects(this.name), ["ship"]);
    assert.equal((await this.client.getJob(this.jobId)).attempts.length, 2);
  }
}

const SCENARIOS = {
  async approved(it) {
    await it.submit();
    const request = await it.paused();
    await until("the job is checked", async () => (await it.queue.getJob(it.message.id)).attemptsStarted > 1);
    await assert.rejects(it.client.waitUntilReady(it.jobId, { waitMs: 0 }), ApprovalPending);
    await it.approve(request);
    await it.shipped();
    await assert.rejects(it.client.waitUntilReady(it.jobId), AssignmentFinished);
  },

  async gateway(it) {
    await it.submit({ viaGateway: true });
    await it.approve(await it.paused());
    await it.shipped();
  },

  async outrun(it) {
    await it.submit({ approvesAtOnce: true });
    await it.shipped();
  },

  async denied(it) {
    await it.submit();
    await it.approver.deny(await it.paused(), "not today");
    const { failedReason, data } = await it.ended("failed");
    assert.match(failedReason, /not today/);
    await it.client.cancelAssignment(data.jobId, { onlyThisId: true });
    assert.equal((await it.client.getJob(it.jobId)).state, "canceled");
  },

  async expired(it) {
    await it.submit();
    const first = await it.paused();
    await until("the job asks again", async () => (await it.paused()) !== first);
    await it.client.cancelAssignment(it.jobId, { onlyThisId: false });
    await it.ended("failed");
  },

  /** A worker has died after it continued the job, so the message has the first ID. */
  async continued(it) {
    const { client, name } = it;
    it.jobId = await client.assignJob(name, `order/${name}`);
    await client.take(it.jobId, (job) =>
      ship(it.shop, job).catch(({ approvals }) => job.pause({ approvals })),
    );

    // The wait outlasts a read that fails.
    let reads = 0;
    const flaky = it.connect();
    flaky.getJob = (id) =>
      ++reads === 2 ? Promise.reject(new Unavailable("no_leader", "")) : client.getJob(id);
    const waiting = flaky.waitUntilReady(it.jobId);
    await until("a read has failed", () => reads > 2);
    await it.approve(await it.paused());
    await waiting;

    const id = await client.continueJob(it.jobId);
    assert.equal(await client.continueJob(it.jobId), id);
    assert.equal((await client.jobs({ state: "ready", job: name }).next()).value.id, id);
    it.message = await it.queue.add(name, { jobId: it.jobId });
    await it.shipped();
  },

  async unnamed(it) {
    await it.submit({ pauses: true });
    await it.ended("completed");
    await assert.rejects(it.client.waitUntilReady(it.jobId), AssignmentPaused);
  },

  async impatient(it) {
    await it.submit({ isImpatient: true });
    assert.match((await it.ended("failed")).failedReason, /is pending/);
  },
};

function ship(shop, job, viaGateway) {
  const url = viaGateway ? shop.urls.gateway : shop.urls.guard;
  const fetch = viaGateway ? gatewayFetch(job, { url }) : guardFetch(job);
  const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: "{}" };
  return job.step("ship", null, async () => (await fetch(`${url}/${job.job}/ship`, request)).status);
}

async function requireApprovals(cluster) {
  const url = `${cluster.urls.at(-1)}/v1/policies`;
  const headers = { Authorization: `Bearer ${await cluster.token("admin")}` };
  const rules = Object.keys(SCENARIOS).map((name) => ({
    scope: `order/${name}`,
    approval: "per_operation",
    approve_within_ms: name === "expired" ? 2000 : undefined,
  }));
  const version = (await fetch(url, { headers })).headers.get("ETag");
  Object.assign(headers, { "If-Match": version, "Content-Type": "application/json" });
  const response = await fetch(url, { method: "PUT", headers, body: JSON.stringify({ rules }) });
  assert.ok(response.ok, await response.text());
}

export async function checkApprovals(cluster, shop, connection) {
  await requireApprovals(cluster);
  const token = await cluster.token("orchestrator", "patient");
  const connect = () => cluster.connect({ token });
  const [client, queue] = [connect(), new Queue(randomUUID(), { connection })];
  const parts = { client, connect, queue, shop, approver: await cluster.client("approver") };

  async function work(job, { data }) {
    if (data.pauses) return job.pause();
    return ship(shop, job, data.viaGateway).catch(async (error) => {
      if (data.approvesAtOnce) await new Scenario(parts).approve(error.approvals[0]);
      throw error;
    });
  }
  const [patient, impatient] = [true, false].map((waitForApproval) =>
    assignedProcessor(client, { waitForApproval }, work),
  );
  const process = (message, lock) => (message.data.isImpatient ? impatient : patient)(message, lock);
  const worker = new Worker(queue.name, process, { connection, lockDuration: 120_000 });

  try {
    await Promise.all(Object.entries(SCENARIOS).map(([name, run]) => run(new Scenario(parts, name))));
  } finally {
    await worker.close();
    await queue.close();
  }
}
