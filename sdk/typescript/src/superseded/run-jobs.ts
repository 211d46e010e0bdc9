import { setMaxListeners } from "node:events";
import type { Client } from "../client.js";
import { InvalidRequest, JobsFailed } from "../common/errors.js";
import { type Scopes, writeSet } from "../common/options.js";
import type { Plan } from "../common/types.js";
import type { Lease } from "../lease.js";
import type { LeaseOptions } from "../lease/holder.js";
import type { Work } from "../run.js";

/** One job of `runJobs`, which is superseded by `Client.assignJob`. */
export interface PlannedJob<T = unknown> {
  /** A unique name, which is also that of the job's run. */
  name: string;
  /** The write set to lease. */
  scopes: Scopes;
  /** Called while the lease is held. */
  run: Work<Lease, T>;
}

/** An alias of `PlannedJob`. For the job that a worker takes, see `Client.assignJob`. */
export type Job<T = unknown> = PlannedJob<T>;

/** The return values of jobs, by name. */
export type JobResults<Jobs extends readonly PlannedJob[]> = {
  [Each in Jobs[number] as Each["name"]]: Awaited<ReturnType<Each["run"]>>;
};

/**
 * The options of `runJobs`.
 *
 * With a run credential, the jobs share that run, so any overlap counts as a conflict. With over 10,000 conflicts, jobs
 * run one at a time.
 */
export interface JobOptions extends LeaseOptions {
  /** The number of jobs that run at a time. Default: 8. */
  maxParallel?: number;
  /** Time that a job waits for other holders. Default: 60 s. */
  waitMs?: number;
  /** Lifetime of each job's run. Default: 1 hour. */
  lifetimeMs?: number;
  /** Starts no more jobs, and aborts the lease signals of the running ones. */
  signal?: AbortSignal;
}

export async function runJobs<T>(
  client: Client,
  jobs: readonly PlannedJob<T>[],
  { maxParallel = 8, ...options }: JobOptions,
): Promise<Record<string, T>> {
  if (!(maxParallel >= 1))
    throw new InvalidRequest("invalid_field", `maxParallel is ${maxParallel}; pass at least 1`);
  if (jobs.length === 0) return {};
  // A derived signal, so that one listener per job triggers no leak warning on the caller's.
  const signal = AbortSignal.any(options.signal ? [options.signal] : []);
  setMaxListeners(0, signal);
  // Jobs in one run cannot overlap in any mode.
  const planned = client.joinedRun
    ? jobs.map(({ name, scopes }) => ({ name, scopes: writeSet(scopes).map(({ scope }) => scope) }))
    : jobs;
  const blockers = earlierConflicts(jobs, await client.plan(planned, { againstLive: false, signal }));
  const results = new Map<string, T>();
  const errors = new Map<string, unknown>();
  const waiting = new Set(jobs);
  const running = new Set<Promise<unknown>>();
  for (;;) {
    for (const job of waiting) {
      if (running.size >= maxParallel || signal.aborted) break;
      if (!blockers.get(job.name)!.every((name) => results.has(name) || errors.has(name))) continue;
      waiting.delete(job);
      const task: Promise<unknown> = runJob(client, job, { ...options, signal })
        .then(
          (result) => results.set(job.name, result),
          (error) => errors.set(job.name, error),
        )
        .finally(() => running.delete(task));
      running.add(task);
    }
    if (running.size === 0) break;
    await Promise.race(running);
  }
  for (const job of waiting) errors.set(job.name, signal.reason);
  if (errors.size > 0) throw new JobsFailed(Object.fromEntries(errors), Object.fromEntries(results));
  return Object.fromEntries(results);
}

/** Maps each job to the earlier jobs that must finish first. If the plan is incomplete, that is all of them. */
function earlierConflicts(jobs: readonly PlannedJob[], plan: Plan): Map<string, string[]> {
  const names = jobs.map((job) => job.name);
  if (plan.conflicts_truncated)
    return new Map(names.map((name, index) => [name, names.slice(Math.max(0, index - 1), index)]));
  const blockers = new Map(names.map((name) => [name, [] as string[]]));
  for (const { between } of plan.conflicts.filter((conflict) => conflict.blocking)) {
    const [first, second] = between
      .map((job) => job.replace(/^job:/, ""))
      .sort((a, b) => names.indexOf(a) - names.indexOf(b));
    blockers.get(second!)!.push(first!);
  }
  return blockers;
}

function runJob<T>(
  client: Client,
  job: PlannedJob<T>,
  { lifetimeMs, waitMs = 60_000, signal, ...options }: JobOptions,
): Promise<T> {
  return client.run(job.name, { lifetimeMs, signal }, (run) =>
    run.lease(job.scopes, { ...options, waitMs, signal }, async (lease) => {
      signal?.throwIfAborted();
      const interrupt = () => lease.interrupt();
      signal?.addEventListener("abort", interrupt);
      try {
        return await job.run(lease);
      } finally {
        signal?.removeEventListener("abort", interrupt);
      }
    }),
  );
}
