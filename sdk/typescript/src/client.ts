import { ConfigurationError, Gone } from "./common/errors.js";
import { type PooledScopes, rejectUnknown } from "./common/options.js";
import { now } from "./common/time.js";
import type { JobDetails, RunInfo } from "./common/types.js";
import { assignJob, type AssignJobOptions, checkId, take, type TakeOptions } from "./job/jobs.js";
import { cancel, type CancelOptions, FailedTakes } from "./job/cancel.js";
import { continueJob, type JobWaitOptions, waitUntilReady } from "./job/readiness.js";
import type { TakenLease } from "./lease.js";
import { Lifetime } from "./lease/lifetime.js";
import { once, type OnceFunction, type OnceOptions, type OnceWork } from "./once/once.js";
import { Run, type RunOrigin, type Work } from "./run.js";
import { Api } from "./transport/api.js";
import { closedError, Nodes } from "./transport/nodes.js";
import { Session } from "./transport/session.js";
import { type ClientOptions, resolveSettings } from "./transport/settings.js";
import { parseJson } from "./transport/wire.js";

export type { ClientOptions };

/** The options of a run. A joined run keeps the labels and lifetime that its creator gave it. */
export interface RunOptions {
  /** The scopes within which the run may act. Default: any. */
  allow?: readonly string[];
  /** Shown in the console and the audit journal. */
  labels?: Record<string, string>;
  /** With `propose`, grants allow only previews. Default: `write`. */
  authority?: "write" | "propose";
  /** Time after which the run and its leases end. Default: 1 hour, plus the time for which its leases wait. */
  lifetimeMs?: number;
  /** Cancels the request that creates the run. */
  signal?: AbortSignal;
}

/**
 * A client of one cluster. It connects on first use, and fails over between nodes.
 *
 * Create one client and share it. If its token is a run credential, `run` joins that run and does not end it. A held
 * lease or an open stream keeps the process alive, but an idle client does not. If a release fails, the process emits a
 * `RingfenceWarning` and the lease expires.
 *
 * @example
 * await new Client().run("roll-out", (run) => run.lease("release/prod-eu", deploy));
 */
export class Client extends Api {
  /** The URLs of the nodes. */
  readonly urls: readonly string[];
  /** Whether the client has a credential. Only `jwks` works without one. */
  readonly hasToken: boolean;
  /** @internal */
  readonly failedTakes = new FailedTakes();
  readonly #runs = new Set<Run>();
  #closed?: Promise<void>;

  constructor(options: ClientOptions = {}) {
    const settings = resolveSettings(options);
    super(new Session(new Nodes(settings), settings.token, settings.tokenSource));
    this.urls = settings.urls;
    this.hasToken = settings.token !== undefined;
  }

  /** Creates a run for the duration of `work`. If the token is a run credential, joins that run instead. */
  run<T>(name: string, work: Work<Run, T>): Promise<T>;
  run<T>(name: string, options: RunOptions, work: Work<Run, T>): Promise<T>;
  /** Creates or joins a run. End it with `end()` or `await using`. */
  run(name: string, options?: RunOptions): Promise<Run>;
  async run<T>(name: string, options: RunOptions | Work<Run, T> = {}, work?: Work<Run, T>): Promise<T | Run> {
    if (typeof options === "function") return this.run(name, {}, options);
    const { id, token, lifetime } = await this.#createOrJoin(name, options);
    const run = this.track(id, token, { lifetime });
    return work ? run.endAfter(work) : run;
  }

  /**
   * Creates a job, reserves its write set, and returns its ID for a worker to `take`. The ID is not a credential.
   *
   * The worker makes each write in a named step or after `resume()`, and only inside the write set. With
   * `oneOf`, the job keeps the member that its first worker gets, which is `job.chosen`.
   *
   * `name` identifies one piece of work. Assigning an open job again returns the same ID. Assigning a finished one
   * throws `AssignmentFinished`, and a canceled one `AssignmentCanceled`.
   */
  assignJob(name: string, scopes: PooledScopes, options: AssignJobOptions = {}): Promise<string> {
    return assignJob(this, name, scopes, options);
  }

  /**
   * Takes a job over with a higher fence, and holds its lease while `work` runs.
   *
   * If `work` returns, the job is finished. If it throws, the job can be taken again. A run-once function
   * of this client that `work` calls uses this lease. Throws an `AssignmentError` if the job cannot be taken,
   * and `LeaseLost` if another worker has taken it meanwhile.
   *
   * `work` makes each write in `job.step` or after `job.resume`. `take` waits while another worker
   * holds the job, and throws `Conflict` after `waitMs`. Instead of finishing, it throws `OutcomeUnknown` if a step's
   * write is still unknown, and `WriteLost` if a service no longer has a write.
   */
  take<T>(jobId: string, work: Work<TakenLease, T>): Promise<T>;
  take<T>(jobId: string, options: TakeOptions, work: Work<TakenLease, T>): Promise<T>;
  async take<T>(
    jobId: string,
    options: TakeOptions | Work<TakenLease, T>,
    work?: Work<TakenLease, T>,
  ): Promise<T> {
    if (typeof options === "function") return take(this, jobId, {}, options);
    if (typeof work !== "function") throw new ConfigurationError("take() needs a function that does the job");
    return take(this, jobId, options, work);
  }

  /**
   * Waits until a job has paused for approvals and any of them is no longer pending, and returns the job.
   *
   * The job stays ready until a worker takes it. An outage of the cluster does not end the wait. Throws `ApprovalPending`
   * after `waitMs`, and an `AssignmentError` if the job has finished or was canceled, or has paused or expired without a
   * request.
   */
  waitUntilReady(jobId: string, options: JobWaitOptions = {}): Promise<JobDetails> {
    return waitUntilReady(this, jobId, options);
  }

  /**
   * Continues a paused, stopped or expired job with its stored write set and options, and returns the ID for `take`.
   *
   * The job's assigner or a listed worker can call this with any of its IDs. Repeating it is safe, because an open job
   * keeps its present ID. Throws `Conflict` if the write set is still taken after `waitMs`, and `AssignmentFinished` or
   * `AssignmentCanceled` if the job has ended. A worker's token cannot continue a stopped job.
   */
  continueJob(jobId: string, options: JobWaitOptions = {}): Promise<string> {
    return continueJob(this, jobId, options);
  }

  /** Frees a job's write set and fences out its worker, given any of its IDs. Does nothing if the job has finished. */
  async cancelAssignment(jobId: string, options?: CancelOptions): Promise<void> {
    return cancel(this, checkId(jobId), options ?? {});
  }

  /**
   * Wraps `work` as an operation that takes effect at most once per slot.
   *
   * A call claims an operation, waits for any approval, acquires the lease, runs `work` and records its result. A later
   * call, even after a crash, returns that result or throws `OutcomeUnknown`.
   *
   * Inputs and results can contain JSON values, `Date`, `BigInt`, `Map`, `Set`, `URL`, `URLSearchParams`, buffers and
   * typed arrays. A replay returns the same types. A value that JSON lacks is recorded in the form
   * `{"$ringfence": "Date", "value": …}`, so return plain JSON if an agent in another language reads it.
   *
   * An input that the client cannot tell from another, such as a function, `NaN`, a `Blob` or an object with private
   * fields, throws `InvalidRequest` before anything runs. An instance of any other class counts as its public fields, or
   * as the value of its `toJSON`. If `work` is bound or reads `this`, two instances could share a result, so `once`
   * warns unless you pass `command`. A constant option that looks like a template, such as `"{alert}"`, is rejected.
   *
   * A result of your own class is returned as a plain object, with a warning, unless `parse` rebuilds it. If a result
   * cannot be recorded at all, such as a `Response`, the first call still returns it, and later calls throw `Gone`.
   */
  once<Input = void, Result = unknown>(
    options: OnceOptions<Input>,
    work: OnceWork<Input, Result>,
  ): OnceFunction<Input, Result> {
    return once({ client: this }, options, work);
  }

  /** Ends this client's runs, leases and streams, and closes its connections. */
  close(): Promise<void> {
    this.#closed ??= Promise.all([...this.#runs].map((run) => run.end("client closed"))).then(() =>
      this.session.nodes.close(),
    );
    return this.#closed;
  }

  /** Calls `close()` at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** The run whose credential this client uses, if any. @internal */
  get joinedRun(): string | undefined {
    return runOfCredential(this.session.token ?? "");
  }

  /** Returns a handle for a run, which ends when the client closes. @internal */
  track(id: string, token: string, origin: RunOrigin): Run {
    if (this.#closed) throw closedError();
    const run = new Run(this, id, token, origin);
    this.#runs.add(run);
    return run;
  }

  /** @internal */
  untrack(run: Run): void {
    this.#runs.delete(run);
  }

  async #createOrJoin(name: string, options: RunOptions): Promise<{ id: string; token: string } & RunOrigin> {
    const { allow, labels, authority, lifetimeMs, signal, ...rest } = options;
    rejectUnknown(rest);
    const id = this.joinedRun;
    if (!id) {
      const body = { name, allow, labels, authority, lifetime_ms: lifetimeMs };
      const createdAt = now();
      const run = await this.request<RunInfo & { token?: string }>("POST", "/v1/runs", { body, signal });
      // The response to a resend has no credential if the run has ended since the first request.
      if (!run.token)
        throw new Gone("run_ended", `${run.id} has ended before its start was confirmed; start another run`);
      const lifetime =
        lifetimeMs == null ? new Lifetime(this.session, run.id, createdAt, run.expires_in_ms) : undefined;
      return { id: run.id, token: run.token, lifetime };
    }

    if (allow || authority)
      throw new ConfigurationError(
        "a run credential cannot restrict its run; omit `allow` and `authority`, or use an orchestrator token",
      );

    return { id, token: this.session.token! };
  }
}

/** Returns the subject of a run credential, which is a JWT. Role tokens are opaque. */
function runOfCredential(token: string): string | undefined {
  const payload = token.split(".")[1];
  if (!payload) return undefined;
  return (parseJson(Buffer.from(payload, "base64url").toString()) as { sub?: string } | undefined)?.sub;
}
