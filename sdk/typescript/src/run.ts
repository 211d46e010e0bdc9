import type { Client } from "./client.js";
import { STOP_ATTEMPT, warn } from "./common/errors.js";
import type { PooledScopes } from "./common/options.js";
import type { LeaseInfo } from "./common/types.js";
import type { Worker } from "./job/worker.js";
import { WriteKeys } from "./keys/writes.js";
import { Lease, TakenLease } from "./lease.js";
import { Holder, type LeaseOptions } from "./lease/holder.js";
import { isRunOver } from "./lease/keeper.js";
import type { Lifetime } from "./lease/lifetime.js";
import type { Revocations } from "./lease/revocations.js";
import { once, type OnceFunction, type OnceOptions, type OnceWork } from "./once/once.js";
import { Api, type WriteOptions } from "./transport/api.js";
import type { Reply } from "./transport/call.js";
import { Session } from "./transport/session.js";

export type Work<Handle, Result> = (handle: Handle) => Result | PromiseLike<Result>;

const JOB_ADVICE = {
  usually: STOP_ATTEMPT,
  afterLifetime:
    "stop writing; the job's lifetime has ended, so assign it with a longer `lifetimeMs`, or call `extendRun` in time",
};

/** How the client came by a run. */
export interface RunOrigin {
  /** Set for the run of a job's worker. */
  shared?: Revocations;
  /** Set if the client credits the run's waits. */
  lifetime?: Lifetime;
}

/** One execution of an agent or job. Its calls use the run's credential. */
export class Run extends Api {
  /** The run's ID. */
  readonly id: string;
  /** Set if this run has taken a job. @internal */
  declare worker?: Worker;
  readonly #client: Client;
  readonly #holder: Holder;
  readonly #keys = new WriteKeys();
  readonly #lifetime?: Lifetime;
  #ended?: Promise<void>;
  #isEndedByCluster = false;

  /** @internal */
  constructor(client: Client, id: string, token: string, { shared, lifetime }: RunOrigin) {
    super(new Session(client.session.nodes, token));
    this.id = id;
    this.#client = client;
    this.#lifetime = lifetime;
    // A worker is not the creator of its run.
    const polling = shared ? this.session : client.session;
    this.#holder = new Holder({ session: this.session, polling, lifetime }, shared);
  }

  /** The run's credential, for a gateway or a child process. */
  get token(): string {
    return this.session.token!;
  }

  /** @internal */
  get client(): Client {
    return this.#client;
  }

  /** @internal */
  get keys(): WriteKeys {
    return this.#keys;
  }

  /** Holds a lease while `work` runs. Throws `LeaseLost` if it was lost before `work` returned. */
  lease<T>(scopes: PooledScopes, work: Work<Lease, T>): Promise<T>;
  lease<T>(scopes: PooledScopes, options: LeaseOptions, work: Work<Lease, T>): Promise<T>;
  /** Acquires a lease. End it with `release()` or `await using`. */
  lease(scopes: PooledScopes, options?: LeaseOptions): Promise<Lease>;
  async lease<T>(
    scopes: PooledScopes,
    options: LeaseOptions | Work<Lease, T> = {},
    work?: Work<Lease, T>,
  ): Promise<T | Lease> {
    if (typeof options === "function") return this.lease(scopes, {}, options);
    const lease = new Lease(this, this.#holder, ...(await this.#holder.acquire(scopes, options)));
    this.#keys.noteLease(lease.id);
    try {
      // The work can have an effect that no guard sees. The lease is held meanwhile, so that callers keep their order.
      if (lease.isFrozen) await lease.waitWhileFrozen({ signal: options.signal });
      if (!work) return lease;

      const result = await lease.during(() => work(lease));
      await lease.releaseHeld();
      return result;
    } catch (error) {
      await lease.release();
      throw error;
    }
  }

  /** Adds time to the run's lifetime, like `Client.extendRun`. A joined run throws `Forbidden`. */
  async extend(byMs: number, options?: WriteOptions): Promise<void> {
    await this.#client.extendRun(this.id, byMs, options);
    this.#lifetime?.noteExtension(byMs);
  }

  /** Like `Client.once`, within this run. */
  once<Input = void, Result = unknown>(
    options: OnceOptions<Input>,
    work: OnceWork<Input, Result>,
  ): OnceFunction<Input, Result> {
    return once({ client: this.#client, run: this }, options, work);
  }

  /**
   * Ends the run and its leases. For a joined run, only releases the leases of this handle, and lets those expire
   * whose callback is still running.
   */
  end(reason = "finished"): Promise<void> {
    return (this.#ended ??= this.#end(reason));
  }

  /** Calls `end()` at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.end();
  }

  /** Renews the lease that came with this run. @internal */
  adopt(reply: Reply<LeaseInfo>, job: string, options: LeaseOptions): TakenLease {
    return new TakenLease(job, this, this.#holder, this.#holder.keep(reply, options, JOB_ADVICE), reply.body);
  }

  /** Notes that the cluster has ended the run, so that `end` sends no request. @internal */
  noteEnded(): void {
    this.#isEndedByCluster = true;
  }

  /** @internal */
  async endAfter<T>(work: Work<Run, T>): Promise<T> {
    let reason = "failed";
    try {
      const result = await work(this);
      reason = "finished";
      return result;
    } finally {
      await this.end(reason);
    }
  }

  async #end(reason: string): Promise<void> {
    const joined = this.id === this.#client.joinedRun;
    try {
      await this.#holder.stop(joined);
      if (!joined && !this.#isEndedByCluster)
        await this.request("POST", `/v1/runs/${this.id}/end`, { body: { reason } });
    } catch (error) {
      if (!isRunOver(error)) warn(`failed to end run ${this.id}; it will expire`, error);
    } finally {
      this.#client.untrack(this);
    }
  }
}
