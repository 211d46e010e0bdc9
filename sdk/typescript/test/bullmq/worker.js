// A BullMQ worker that loses and delays requests, and is killed during some jobs.
import { Worker } from "bullmq";
import { AssignmentFinished, Client } from "ringfence";
import { Faults, NETWORK_FAULTS } from "./faults.js";
import { CALM_ATTEMPT, processOrder, randomOf } from "./order.js";

const { queue, connection } = JSON.parse(process.argv[2]);
const client = new Client();
const delayed = [];

async function handle({ data, attemptsStarted: attempt }) {
  const random = randomOf("faults", data.seed, attempt);
  const choose = (point) => {
    if (attempt === 1 && data.crash) return point === data.crash.point ? data.crash.fault : undefined;
    return attempt < CALM_ATTEMPT ? NETWORK_FAULTS[random(5 * NETWORK_FAULTS.length)] : undefined;
  };
  const { fetch } = new Faults({
    choose,
    random,
    delayed,
    onCrash: () => process.kill(process.pid, "SIGKILL"),
  });

  try {
    await client.take(data.assignment, { attempt, fetch }, (lease) =>
      processOrder(lease, data, attempt, fetch),
    );
  } catch (error) {
    if (!(error instanceof AssignmentFinished)) throw error;
  }
}

new Worker(queue, handle, {
  connection,
  concurrency: 2,
  lockDuration: 3000,
  stalledInterval: 500,
  maxStalledCount: 100,
});
