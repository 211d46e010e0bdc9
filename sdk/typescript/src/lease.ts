import { ConfigurationError, Frozen, isError, StepError, warn } from "./common/errors.js";
import { rejectUnknown } from "./common/options.js";
import { now, sleep } from "./common/time.js";
import type { LeaseInfo, PreviousHolder } from "./common/types.js";
import { fetchOfTry } from "./fetch.js";
import type { History } from "./job/history.js";
import { unrecordedWrite } from "./job/refusals.js";
import type { Worker } from "./job/worker.js";
import { LEASE } from "./lease/brand.js";
import type { Holder } from "./lease/holder.js";
import type { LeaseState } from "./lease/state.js";
import { once, type OnceFunction, type OnceOptions, type OnceWork } from "./once/once.js";
import { noteWrite } from "./request/invocation.js";
import { refuseOtherWrite } from "./request/tries.js";
import { retryOnConflict } from "./retry/loop.js";
import type { Run, Work } from "./run.js";
import { readGatewayUrl } from "./transport/directory.js";
import { FREEZE_POLL_MS, freezeOf } from "./transport/freeze.js";
import { quoteKey } from "./transport/wire.js";

/** These would give a child process the worker's own tokens, or the run or the history of another job. */
const NOT_INHERITED = ["RINGFENCE_DIR", "RINGFENCE_JOIN", "RINGFENCE_JOB", "RINGFENCE_HISTORY_FILE"];
const MAX_GRANT_WAIT_MS = 5000;
const GRANT_POLL_MS = 20;

/** A lease that is renewed in the background until it is released or lost. */
export class Lease {
  /** The lease's ID. */
  readonly id: string;
  /** The fencing token. */
  readonly fence: number;
  /** The member of the pool that was granted, or the first of several. `undefined` without a pool. */
  readonly chosen: string | undefined;
  /** All members of the pool that were granted, in its order. */
  readonly members: readonly string[];
  /** Earlier holders that ended uncleanly, with their unknown operations. */
  readonly previous: readonly PreviousHolder[];
  readonly #run: Run;
  readonly #holder: Holder;
  readonly #state: LeaseState;
  #released?: Promise<string>;
  /** @internal */
  readonly [LEASE] = true;

  /** @internal */
  constructor(run: Run, holder: Holder, state: LeaseState, info: LeaseInfo) {
    this.id = state.id;
    this.fence = state.fence;
    this.chosen = info.chosen;
    this.members = info.members ?? (info.chosen === undefined ? [] : [info.chosen]);
    this.previous = info.previous;
    this.#run = run;
    this.#holder = holder;
    this.#state = state;
  }

  /** Aborts with `LeaseLost` once the lease is unusable, also by its release. */
  get signal(): AbortSignal {
    return this.#state.signal;
  }

  /** Why the lease is unusable, or `undefined` while it is held. */
  get reason(): string | undefined {
    return this.#state.reason();
  }

  /** Time until the local deadline, or 0 after a loss. */
  get remainingMs(): number {
    const at = now();
    return this.#state.reason(at) ? 0 : this.#state.deadline - at;
  }

  /**
   * The latest grant. Throws `LeaseLost` after a loss, and `ConfigurationError` with `grant: false`.
   *
   * In a job, use it only for reads, because the history does not see a request that you build yourself.
   */
  get grant(): string {
    this.checkHeld();
    if (this.#state.grant) return this.#state.grant;
    throw new ConfigurationError(`lease ${this.id} has no grant; acquire it without \`grant: false\``);
  }

  /**
   * Renews the lease now, because a guard finds this grant outdated. Returns a newer grant, if one comes in time, and
   * waits for the end of any freeze.
   *
   * @internal
   */
  async renewGrant(rejected: string | null, signal?: AbortSignal): Promise<string | undefined> {
    await this.#replaceGrant(rejected);
    await this.outwaitFreeze(signal);
    return this.#state.grant === rejected || this.#state.reason() ? undefined : this.#state.grant;
  }

  /**
   * Renews the lease now, and waits for the end of any freeze that this shows. Returns whether there was one.
   *
   * @internal
   */
  async outlastFreeze(signal?: AbortSignal): Promise<boolean> {
    await this.#replaceGrant(this.#state.grant ?? null);
    return this.outwaitFreeze(signal);
  }

  /** @internal */
  get isFrozen(): boolean {
    return this.#freezeReason !== undefined;
  }

  get #freezeReason(): string | undefined {
    const { grant, frozen } = this.#state;
    // A node of 0.2.0 reports the freeze only in the grant.
    return grant ? freezeOf(grant) : frozen;
  }

  /** Waits until no freeze stops the lease, which stays held. Throws `LeaseLost` after a loss. */
  async waitWhileFrozen(options?: { signal?: AbortSignal }): Promise<void> {
    await this.outwaitFreeze(options?.signal);
    this.checkHeld();
  }

  /**
   * Waits until the lease can write, or is lost. Returns whether it was frozen.
   *
   * @internal
   */
  async outwaitFreeze(signal?: AbortSignal): Promise<boolean> {
    const [state, reason] = [this.#state, this.#freezeReason];
    if (reason === undefined) return false;

    warn(`lease ${this.id} waits for \`ringfence unfreeze\`, because agents are frozen`, reason);
    while (this.isFrozen && !state.reason()) {
      // With a long TTL, the next renewal can be minutes away.
      state.renewAt = Math.min(state.renewAt, now() + FREEZE_POLL_MS);
      await sleep(FREEZE_POLL_MS / 10, signal);
    }
    return true;
  }

  async #replaceGrant(rejected: string | null): Promise<void> {
    const [state, deadline] = [this.#state, now() + MAX_GRANT_WAIT_MS];
    if (state.grant === rejected) state.renewAt = now();
    while (state.grant === rejected && !state.reason() && now() < deadline) await sleep(GRANT_POLL_MS);
  }

  /**
   * Throws `LeaseLost` after a loss, even if the event loop has been blocked since, and `Frozen` once a renewal has
   * shown a freeze.
   */
  check(): void {
    this.checkHeld();
    const reason = this.#freezeReason;
    if (reason !== undefined) throw new Frozen(this.id, reason);
  }

  /** Like `check`, for the client's own requests, which a freeze only delays. @internal */
  checkHeld(): void {
    if (this.reason) throw this.lossError();
  }

  /**
   * Returns the headers for a request to a guarded target. Throws `LeaseLost` after a loss, and `StepError` in a job.
   *
   * @param key - The idempotency key, without which a write is rejected. Use a new one for each intended write, and
   * the same one for its retries.
   */
  headers(key?: string): Record<string, string> {
    if (this.worker) throw this.worker.refuse(unrecordedWrite());
    if (key !== undefined) {
      refuseOtherWrite(this.#run);
      this.#run.keys.noteWrite();
    }
    noteWrite();
    return { "Ringfence-Grant": this.grant, ...(key !== undefined && { "Idempotency-Key": quoteKey(key) }) };
  }

  /**
   * Calls `work`, which reads and then makes at most one write, and returns its result. The write passes if no other
   * writer has changed its rows since that call first read. Otherwise, and after `503 busy`, `work` is called again.
   *
   * `work` must decide from its own reads, and send every request with the `fetch` that it is given. Any read counts,
   * even a list, and a resource that it reads directly must stay unchanged too. Parallel calls conflict with each other.
   *
   * That `fetch` is a `guardFetch` without options. For others, pass it in place of the lease, as in
   * `guardFetch(fetch, { read: true })` for a search by POST, or `gatewayFetch(fetch)`.
   *
   * A write whose response is lost is resent with its key, and the call throws `OutcomeUnknown` if eight resends do
   * not show the outcome. `fetch` throws `AlreadyWritten` if the write has succeeded, but its response was not stored.
   *
   * Throws `WriteRejected` after 32 tries, even if `work` ignores the status. It does so at the first 412 if `work` has
   * not read from that database, or if the write may be built on a draft (see `StepOptions.usesDrafts`).
   *
   * In a job, call it inside a step. It cannot be nested, contain a step or a run-once call, or run inside a run-once
   * function or an agent's writing tool. That, or a second write, throws `StepError` in a step and otherwise `InvalidRequest`.
   *
   * @example
   * await lease.retryOnConflict(async (fetch) => {
   *   const { cents } = await (await fetch(url)).json();
   *   const response = await fetch(url, { method: "PUT", headers, body: JSON.stringify({ cents: cents - 100 }) });
   *   if (!response.ok) throw new Error(await response.text());
   * });
   */
  retryOnConflict<Result>(work: Work<typeof fetch, Result>): Promise<Result> {
    return retryOnConflict(this, (current) => work(fetchOfTry(current)));
  }

  /** Reports progress with the next renewal. With `stallMs`, call it well within that time. */
  progress(): void {
    this.#state.progress = (this.#state.progress ?? 0) + 1;
  }

  /** Like `Client.once`, under this lease. */
  once<Input = void, Result = unknown>(
    options: OnceOptions<Input>,
    work: OnceWork<Input, Result>,
  ): OnceFunction<Input, Result> {
    return once({ client: this.#run.client, run: this.#run, lease: this }, options, work);
  }

  /** Releases the lease. If the cluster is unreachable, emits a warning and lets it expire. */
  async release(): Promise<void> {
    await this.#release();
  }

  /**
   * Releases the lease. Throws `LeaseLost` if it was lost first, unless a call such as `check` has already thrown that.
   *
   * If the block throws any other error too, even that of an aborted request, JavaScript wraps both in a `SuppressedError`.
   * The callback form of `Run.lease` never does.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    // A second error would replace the block's `LeaseLost` with a `SuppressedError`.
    await (this.#state.hasThrownLoss ? this.release() : this.releaseHeld());
  }

  /** Releases the lease, and throws `LeaseLost` if it was lost first. @internal */
  async releaseHeld(): Promise<void> {
    const reason = await this.#release();
    if (reason !== "released") throw this.#state.lossError(reason);
  }

  /** Returns an error for the caller to throw. @internal */
  lossError(): Error {
    this.#state.hasThrownLoss = true;
    return this.#state.lossError(this.reason ?? "ended");
  }

  /** @internal */
  get run(): Run {
    return this.#run;
  }

  /** @internal */
  get worker(): Worker | undefined {
    return this.#run.worker;
  }

  /** Runs a callback that works under this lease. @internal */
  async during<T>(work: () => T | PromiseLike<T>): Promise<T> {
    this.#state.callbacks++;
    try {
      return await work();
    } catch (error) {
      // Node's own APIs wrap the reason of an aborted signal.
      const aborted = isError(error) && error.name === "AbortError" && this.signal.aborted;
      throw aborted && error.cause === this.signal.reason ? error.cause : error;
    } finally {
      this.#state.callbacks--;
    }
  }

  /** @internal */
  interrupt(): void {
    this.#state.lose("aborted");
  }

  #release(): Promise<string> {
    return (this.#released ??= this.#holder.release(this.#state));
  }
}

/** The options of a step. */
export interface StepOptions {
  /** The name of the step that this one reverses. Afterwards, both can run again under new keys. */
  undoes?: string;
  /** Whether the step is safe to run again, which it then does after a later step's write was rejected as stale. Default: false. */
  rerunnable?: boolean;
  /**
   * Whether a write of `retryOnConflict` in this step may be built on a draft: the result of an earlier step without a
   * write. The draft's reads then count too, and a 412 is not retried. Default: true.
   */
  usesDrafts?: boolean;
}

/** The lease of a worker that has taken a job. */
export class TakenLease extends Lease {
  /** The job's name. */
  readonly job: string;

  /** @internal */
  constructor(job: string, ...lease: ConstructorParameters<typeof Lease>) {
    super(...lease);
    this.job = job;
  }

  /** The cluster's number for this attempt, starting at 1. */
  get attempt(): number {
    return this.worker.attempt;
  }

  /** @internal */
  override get worker(): Worker {
    return this.run.worker!;
  }

  /**
   * Runs `work` as a named step of a job. If an attempt has finished the step, returns that result instead.
   *
   * `work` may read, call a model and make one write, with `guardFetch`, `gatewayFetch` or a run-once function. `input`
   * identifies the effect, and must be the same in every attempt. Input and result can have the types that `once`
   * accepts. The cluster stores the result, so it must be at most 32 KiB and contain no secret.
   *
   * An interrupted step runs again under the same key. If its first request took effect and the new one differs, that
   * `fetch` throws `AlreadyWritten` with the first response. After a success at a route without a guard, any write
   * throws it, without a response. If `work` returns although its write was not confirmed, the step throws
   * `WriteRejected` or `OutcomeUnknown`, and can be called again.
   *
   * Throws `StepError` for another input, a name that this attempt has finished, a nested step, a second write, or a
   * job that has called `resume`. Also if `work` neither reads nor writes through this package, unless it is `rerunnable`.
   * The step is then unknown, until a person resolves it or it is declared `rerunnable`.
   *
   * @example
   * for (const user of users) await lease.step(`notify-${user}`, user, notify);
   */
  step<Input, Result>(
    name: string,
    input: Input,
    work: Work<Input, Result>,
    options?: StepOptions & { undoes?: undefined },
  ): Promise<Result>;
  /**
   * Runs a step that undoes another. Returns `undefined` without running if the original has had no effect, and throws
   * `OutcomeUnknown` if that cannot be determined.
   */
  step<Input, Result>(
    name: string,
    input: Input,
    work: Work<Input, Result>,
    options: StepOptions,
  ): Promise<Result | undefined>;
  async step<Input>(
    name: string,
    input: Input,
    work: Work<Input, unknown>,
    { undoes, rerunnable, usesDrafts, ...rest }: StepOptions = {},
  ): Promise<unknown> {
    rejectUnknown(rest);
    if (typeof name !== "string" || typeof work !== "function")
      throw new StepError(
        "invalid_field",
        'a step needs a name, an input and a function, as in `lease.step("notify-ann", "ann", notify)`',
      );
    return this.worker.step(name, input, work, { undoes, rerunnable, usesDrafts });
  }

  /**
   * Returns the writes of a job so far, for an agent that plans afresh. Every later write is a new one.
   *
   * An unknown outcome is first looked up at the guard or the gateway, if that is possible. A write that is shown as not
   * done can no longer take effect. Throws `StepError` if this attempt has called a step.
   */
  async resume(): Promise<History> {
    return this.worker.resume();
  }

  /**
   * Returns the environment in which `ringfence exec` and `ringfence mcp` act for this attempt.
   *
   * It is that of this process, with the attempt's credential as `RINGFENCE_TOKEN`. From now on, any client's gateway
   * write with that credential is the write of the running step. It is rejected unless exactly one step is running.
   */
  async env(): Promise<Record<string, string> & { RINGFENCE_TOKEN: string }> {
    this.checkHeld();
    await this.worker.adopt();

    const { urls, dir, tls } = this.run.session.nodes;
    const { ca, cert, key } = tls.files;
    const gateway = process.env.RINGFENCE_GATEWAY_URL ?? (dir && readGatewayUrl(dir));
    const files = { RINGFENCE_CA_FILE: ca, RINGFENCE_CLIENT_CERT_FILE: cert, RINGFENCE_CLIENT_KEY_FILE: key };
    const variables = Object.entries({ ...process.env, ...files, RINGFENCE_GATEWAY_URL: gateway }).filter(
      (pair): pair is [string, string] => pair[1] !== undefined && !NOT_INHERITED.includes(pair[0]),
    );
    return { ...Object.fromEntries(variables), RINGFENCE_URL: urls.join(), RINGFENCE_TOKEN: this.run.token };
  }

  /**
   * Ends this attempt and frees the write set. `Client.continueJob` continues the job from its history.
   *
   * `approvals` are the requests that the job waits for, from `ApprovalPending` or `Unfinished`. The job is ready once
   * any of them is no longer pending. Without the option it never becomes ready, and an empty list throws `InvalidRequest`.
   *
   * Return from the callback of `take` afterwards. Another `take` of this ID throws `AssignmentPaused`. Throws
   * `StepError` while a step is running, and `OutcomeUnknown` while a step's write is unknown.
   */
  async pause(options?: { approvals?: readonly string[] }): Promise<void> {
    return this.worker.pause(options?.approvals);
  }
}
