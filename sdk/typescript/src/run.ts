import { Api } from "./api.js";
import type { Client } from "./client.js";
import { isError, warn } from "./errors.js";
import { Holder, type LeaseOptions } from "./lease/holder.js";
import { isRunOver } from "./lease/keeper.js";
import { Lease } from "./lease/lease.js";
import { once, type OnceFunction, type OnceOptions, type OnceWork } from "./once/once.js";
import type { Scopes } from "./options.js";
import { Session } from "./transport/session.js";

export type Work<Handle, Result> = (handle: Handle) => Result | PromiseLike<Result>;

/** One execution of an agent or job. Its calls use the run's credential. */
export class Run extends Api {
  /** The run's ID. */
  readonly id: string;
  readonly #client: Client;
  readonly #holder: Holder;
  #ended?: Promise<void>;

  /** @internal */
  constructor(client: Client, id: string, token: string) {
    super(new Session(client.session.nodes, token));
    this.id = id;
    this.#client = client;
    this.#holder = new Holder(this.session);
  }

  /** The run's credential, for a gateway or a child process. */
  get token(): string {
    return this.session.token!;
  }

  /** @internal */
  get client(): Client {
    return this.#client;
  }

  /** Holds a lease while `work` runs. Throws `LeaseLost` if it was lost before `work` returned. */
  lease<T>(scopes: Scopes, work: Work<Lease, T>): Promise<T>;
  lease<T>(scopes: Scopes, options: LeaseOptions, work: Work<Lease, T>): Promise<T>;
  /** Acquires a lease. End it with `release()` or `await using`. */
  lease(scopes: Scopes, options?: LeaseOptions): Promise<Lease>;
  async lease<T>(
    scopes: Scopes,
    options: LeaseOptions | Work<Lease, T> = {},
    work?: Work<Lease, T>,
  ): Promise<T | Lease> {
    if (typeof options === "function") return this.lease(scopes, {}, options);
    const lease = new Lease(this, this.#holder, ...(await this.#holder.acquire(scopes, options)));
    if (!work) return lease;
    try {
      const result = await work(lease);
      await lease[Symbol.asyncDispose]();
      return result;
    } catch (error) {
      await lease.release();
      // Node's own APIs wrap the reason of an aborted signal.
      const aborted = isError(error) && error.name === "AbortError" && error.cause === lease.signal.reason;
      throw aborted ? error.cause : error;
    }
  }

  /** Like `Client.once`, within this run. */
  once<Input = void, Result = unknown>(
    options: OnceOptions<Input>,
    work: OnceWork<Input, Result>,
  ): OnceFunction<Input, Result> {
    return once({ client: this.#client, run: this }, options, work);
  }

  /** Ends the run and its leases. For a joined run, only releases the leases of this handle. */
  end(reason = "finished"): Promise<void> {
    return (this.#ended ??= this.#end(reason));
  }

  /** Calls `end()` at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.end();
  }

  async #end(reason: string): Promise<void> {
    const joined = this.id === this.#client.joinedRun;
    try {
      await this.#holder.stop(joined);
      if (!joined) await this.request("POST", `/v1/runs/${this.id}/end`, { body: { reason } });
    } catch (error) {
      if (!isRunOver(error)) warn(`failed to end run ${this.id}; it will expire`, error);
    } finally {
      this.#client.untrack(this);
    }
  }
}
