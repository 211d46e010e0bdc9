/** Waiting for a job's write set. */
import { Conflict, fromProblem, hasCode, OutcomeUnknown, Unavailable } from "../common/errors.js";
import { checkDuration, now, sleep } from "../common/time.js";
import { POLL_PATH, type PolledLease, Poller } from "../lease/polls.js";
import { isAbandoned, LATE_MS, requestedWaitMs, RETRY_MS, warnAbandoned } from "../lease/queueing.js";
import type { Session } from "../transport/session.js";

interface ReserveResponse {
  id: string;
  job: string;
  /** Present if the job is queued. */
  reservation?: string;
}

interface Reserving {
  session: Session;
  path: string;
  request: { redo?: boolean };
  deadline: number;
  signal?: AbortSignal;
}

/** Sends a request that opens a job until it has the write set, and returns the job's ID. */
export async function reserve(
  session: Session,
  path: string,
  request: { redo?: boolean },
  { job, totalMs, signal }: { job: string; totalMs: number; signal?: AbortSignal },
): Promise<string> {
  const deadline = now() + checkDuration("waitMs", totalMs);
  for (;;) {
    const waits = now() < deadline;
    const isReopening = request.redo && waits;
    try {
      return await waitOnce({ session, path, request, deadline, signal });
    } catch (error) {
      // If the job ended while it waited, the next response shows whether it was canceled.
      const hasEnded = waits && hasCode(error, "run_ended", "canceled");
      const mayWait = hasCode(error, "write_set_conflict") && (isReopening || now() + RETRY_MS < deadline);
      if (!hasEnded && !mayWait) throw error;
      if (isAbandoned(error)) warnAbandoned(`the job ${job}`);

      if (isReopening) request.redo = undefined;
      else await sleep(RETRY_MS, signal);
    }
  }
}

async function waitOnce(reserving: Reserving): Promise<string> {
  const { id, job, reservation } = await send(reserving, "batch-poll");
  if (!reservation) return id;

  const outcome = await poll(reserving, reservation);
  // The shared polls cannot serve this job, as behind a proxy that rejects them. A resend keeps the queue position, and blocks.
  if (outcome === "dropped") return (await send(reserving)).id;
  if (outcome.error) throw fromProblem(outcome.error);
  if (outcome.state === "waiting") throw stillWaiting(job, outcome);
  return id;
}

async function send(
  { session, path, request, deadline, signal }: Reserving,
  prefer?: string,
): Promise<ReserveResponse> {
  const waitMs = requestedWaitMs(Math.max(0, deadline - now()));
  // A resend with `redo` would revive a job that was canceled during the wait. So that request waits only as long as
  // it must to reopen the job, and the next one continues without `redo`.
  const body = { ...request, wait_ms: request.redo ? Math.min(waitMs, 1) : waitMs };
  // With `prefer`, the node responds at once, so a request without a response is resent while it still has its position.
  const timing = prefer ? { timeoutMs: session.nodes.timeoutMs + waitMs } : { waitMs };
  return (await session.send<ReserveResponse>("POST", path, { body, prefer, signal, ...timing })).body;
}

async function poll(
  { session, deadline, signal }: Reserving,
  lease: string,
): Promise<PolledLease | "dropped"> {
  const polled = Poller.of(session).add(lease);
  try {
    for (let until = deadline + LATE_MS; ; until = now() + LATE_MS) {
      while (now() < until) {
        const outcome = await polled.outcome(until, signal);
        if (outcome) return outcome;
      }

      // A freeze has extended the wait, it continues the longer one of an earlier request, or the cluster is down.
      const options = { body: { leases: [lease], describe: true }, readOnly: true, signal };
      const [result] = (await session.send<{ results: [PolledLease] }>("POST", POLL_PATH, options)).body
        .results;
      if (!result.is_extended) return result;
    }
  } catch (cause) {
    if (!(cause instanceof Unavailable) || signal?.aborted) throw cause;
    throw new OutcomeUnknown(`the job may have got its write set; retry the request (${cause.message})`, {
      cause,
    });
  } finally {
    polled.stop();
  }
}

function stillWaiting(job: string, { queue_position: position, blocker }: PolledLease): Conflict {
  const behind = blocker ? `, behind the run ${JSON.stringify(blocker.run_name)} on ${blocker.scope}` : "";
  const message = `job ${JSON.stringify(job)} is still at position ${position} of the queue${behind}`;
  return new Conflict("write_set_conflict", `${message}; wait for longer`);
}
