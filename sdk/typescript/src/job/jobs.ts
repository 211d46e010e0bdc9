import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import type { Client } from "../client.js";
import { AssignmentError, ForeignAssignment, hasCode, LeaseLost, STOP_ATTEMPT } from "../common/errors.js";
import { type PooledScopes, rejectUnknown, writeSetFields } from "../common/options.js";
import { checkDuration, now, sleep } from "../common/time.js";
import type { RunInfo } from "../common/types.js";
import type { TakenLease } from "../lease.js";
import type { LeaseOptions } from "../lease/holder.js";
import { Revocations } from "../lease/revocations.js";
import { declare } from "../request/route.js";
import type { Work } from "../run.js";
import type { Reply } from "../transport/call.js";
import { noteTakeError } from "./cancel.js";
import { reserve } from "./reservation.js";
import { Moves } from "./moves.js";
import { takeovers } from "./takeover.js";
import { Worker } from "./worker.js";

const MAX_TAKE_PAUSE_MS = 1000;

/** The options of `assignJob`. */
export interface AssignJobOptions {
  /**
   * Whether to reopen a job that has finished or was canceled, and to let it repeat the writes that a restore of
   * a service's database has lost. Default: false.
   */
  redo?: boolean;
  /** The names of other tokens that may take the job. A final `*` matches any rest. Default: none. */
  workers?: readonly string[];
  /** Time for which the job waits for a worker, also after one has failed. At most 1 hour. Default: 10 minutes. */
  expiresInMs?: number;
  /**
   * Time to wait for the write set. It can be `Infinity`. The job keeps its position in the queue for up to 30 days.
   * Default: a conflict fails immediately.
   */
  waitMs?: number;
  /** Time for the whole job with its retries, from when its write set is reserved. Default: 1 day. */
  lifetimeMs?: number;
  /**
   * The number of attempts in a row without progress after which the job stops, up to 100. `take` and `assignJob` then
   * throw `AssignmentPaused` until `continueJob`. Default: unlimited.
   */
  maxAttempts?: number;
  /** The scopes within which the workers may act. Default: any. */
  allow?: readonly string[];
  /** Stops waiting. If the job was assigned meanwhile, it expires. */
  signal?: AbortSignal;
}

/** The options of `take`. */
export interface TakeOptions extends Pick<LeaseOptions, "ttlMs" | "maxHoldMs" | "stallMs" | "signal"> {
  /**
   * If given, the first argument is the job's name, and `take` also assigns the job, as `assignJob` does with its
   * defaults. That saves a request.
   */
  scopes?: PooledScopes;
  /** Time to wait for `scopes`, and while another worker holds the job. Default: 60 s. */
  waitMs?: number;
  /**
   * The queue's own count of attempts, such as BullMQ's `job.attemptsStarted`. A worker that gave a lower number is
   * replaced without waiting, even if it hangs and still renews. Default: none.
   */
  attempt?: number;
  /**
   * The function that asks guarded services about a job's writes. Pass one that adds their credentials, if they
   * need any. Default: the function and credentials of this attempt's last write to that origin, or the global `fetch`.
   */
  fetch?: typeof globalThis.fetch;
  /**
   * The names of the headers and query parameters that select a service's database, besides the usual ones such as
   * `X-Tenant` and `region`. List a credential too if it selects one. With any list, even an empty one, the worker
   * makes no routing checks. Default: checks find them.
   */
  routing?: readonly string[];
  /**
   * The new origin of each guarded service that has moved, by its old one, as in
   * `{ "https://old.example": "https://new.example" }`. The job then continues at the new address, and `take` throws
   * `Unavailable` unless that has the same database. A request to the old one throws `StepError`. Default: none.
   */
  moved?: Readonly<Record<string, string>>;
}

/** The request to take a job. */
interface Taking {
  terms: object;
  deadline: number;
  signal?: AbortSignal;
}

type WorkerRun = RunInfo & { token: string };
type Taken = Reply<WorkerRun> & { jobId: string };

export async function assignJob(
  client: Client,
  name: string,
  scopes: PooledScopes,
  options: AssignJobOptions,
): Promise<string> {
  const {
    workers,
    expiresInMs,
    waitMs: totalMs = 0,
    lifetimeMs,
    maxAttempts,
    allow,
    redo,
    signal,
    ...rest
  } = options;
  rejectUnknown(rest);
  const request = {
    job: name,
    ...writeSetFields(scopes),
    workers,
    expires_in_ms: expiresInMs,
    lifetime_ms: lifetimeMs,
    max_attempts: maxAttempts,
    allow,
    strict: true,
    redo,
  };
  return reserve(client.session, "/v1/assignments", request, { job: name, totalMs, signal });
}

export async function take<T>(
  client: Client,
  job: string,
  options: TakeOptions,
  work: Work<TakenLease, T>,
): Promise<T> {
  const { fetch, routing, moved, scopes, ...rest } = options;
  const moves = new Moves(moved);
  const declared = routing === undefined ? undefined : declare(routing);
  const { jobId, body, sentAt } = await (scopes === undefined
    ? takeAssigned(client, checkId(job), takingOf(rest))
    : assignAndTake(client, job, scopes, takingOf(rest)));

  client.failedTakes.add(jobId);
  const info = body.leases?.[0];
  // The response to a resend can come after the next takeover.
  if (!info || !body.token) throw new LeaseLost(info?.id ?? `of ${jobId}`, "run_ended", STOP_ATTEMPT);

  const run = client.track(body.id, body.token, { shared: Revocations.sharedBy(client.session) });
  return run.endAfter(async () => {
    // Without a history, this attempt could repeat the writes of an earlier one.
    if (!body.labels.strict_attempt) throw withoutHistory(jobId, body.name);

    const lease = run.adopt({ body: info, sentAt }, body.name, options);
    const worker = (run.worker = new Worker(jobId, body.labels, lease, { fetch, declared, moves }));
    const takeover = { client, run, lease, writeSet: info.write_set, isFinished: false };

    if (lease.isFrozen) await lease.waitWhileFrozen({ signal: options.signal });
    const result = await worker.run(() => takeovers.run(takeover, () => lease.during(() => work(lease))));
    client.failedTakes.delete(jobId);
    takeover.isFinished = worker.isFinished;
    return result;
  });
}

function withoutHistory(jobId: string, job: string): AssignmentError {
  return new AssignmentError(
    "invalid_transition",
    `the job "${job}" (${jobId}) is from before 0.2.0, and has no history of its writes; finish it with the ` +
      "worker that it was made for, or cancel it, check its target, and call `assignJob` with a new name",
  );
}

function workerName(): string {
  const given = process.env.RINGFENCE_WORKER_NAME?.trim() ?? "";
  return given === "" ? `${hostname()}:${String(process.pid)}` : given;
}

function takingOf(options: Omit<TakeOptions, "fetch" | "routing" | "moved" | "scopes">): Taking {
  const { ttlMs, maxHoldMs, stallMs, waitMs = 60_000, attempt, signal, ...rest } = options;
  rejectUnknown(rest);
  const limits = { ttl_ms: ttlMs, max_hold_ms: maxHoldMs, stall_ms: stallMs };
  const terms = { ...limits, strict: true, queue_attempt: attempt, worker_name: workerName() };
  return { terms, deadline: now() + checkDuration("waitMs", waitMs), signal };
}

async function assignAndTake(
  client: Client,
  name: string,
  scopes: PooledScopes,
  taking: Taking,
): Promise<Taken> {
  const { terms, deadline, signal } = taking;
  const call = {
    body: { job: name, ...writeSetFields(scopes), strict: true, take: terms },
    key: randomUUID(),
    signal,
  };
  try {
    const { body, sentAt } = await client.session.send<{ id: string; run: WorkerRun }>(
      "POST",
      "/v1/assignments",
      call,
    );
    return { jobId: body.id, body: body.run, sentAt };
  } catch (error) {
    if (!hasCode(error, "write_set_conflict") || now() >= deadline) throw error;
  }

  // Each of the two requests has its own way to wait.
  const jobId = await assignJob(client, name, scopes, { waitMs: Math.max(0, deadline - now()), signal });
  return takeAssigned(client, jobId, taking);
}

async function takeAssigned(client: Client, jobId: string, taking: Taking): Promise<Taken> {
  try {
    return { jobId, ...(await takeWhenFree(client, jobId, taking)) };
  } catch (error) {
    await noteTakeError(client, jobId, error, { signal: taking.signal });
    throw error;
  }
}

async function takeWhenFree(
  client: Client,
  jobId: string,
  { terms, deadline, signal }: Taking,
): Promise<Reply<WorkerRun>> {
  const call = { body: terms, key: randomUUID(), signal };
  for (let pauseMs = 100; ; pauseMs = Math.min(2 * pauseMs, MAX_TAKE_PAUSE_MS)) {
    try {
      return await client.session.send("POST", `/v1/assignments/${jobId}/take`, call);
    } catch (error) {
      if (!hasCode(error, "write_set_conflict") || now() >= deadline) throw error;
      await sleep(Math.min(pauseMs, deadline - now()), signal);
    }
  }
}

export function checkId(jobId: string): string {
  if (typeof jobId === "string" && /^run_[0-9A-Z]{26}$/i.test(jobId)) return jobId;
  throw new ForeignAssignment(
    "foreign_assignment",
    "the job ID is malformed; pass the ID that assignJob() returned",
  );
}
