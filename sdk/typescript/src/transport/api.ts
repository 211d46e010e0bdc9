import { randomUUID } from "node:crypto";
import { ApprovalPending } from "../common/errors.js";
import { type Scopes, writeSet } from "../common/options.js";
import { checkDuration, now, sleep } from "../common/time.js";
import { extendRun } from "./runs.js";
import type { CallOptions, SendOptions, Session } from "./session.js";
import { type Batch, follow } from "./stream.js";
import { createToken } from "./tokens.js";
import { type Query, route, withQuery } from "./wire.js";
import type * as wire from "../common/types.js";
import { type StreamOptions, Watch } from "./watch.js";

const MAX_POLL_MS = 1000;

/** The options of a call that takes an idempotency key. */
export interface WriteOptions extends CallOptions {
  /** The idempotency key. Default for a POST: a random one. */
  key?: string;
}

/** The calls of the HTTP API, under one credential. Lists iterate over all pages. */
export class Api {
  readonly #session: Session;

  /** @internal */
  constructor(session: Session) {
    this.#session = session;
  }

  /** @internal */
  get session(): Session {
    return this.#session;
  }

  /**
   * Calls any JSON route, with failover.
   *
   * A new token always has its `secret`, unless you pass a key and the response is a replay.
   */
  request<T = unknown>(
    method: string,
    path: string,
    options: WriteOptions & { body?: unknown } = {},
  ): Promise<T> {
    const isPost = method.toUpperCase() === "POST";
    if (isPost && path === "/v1/tokens") return createToken(this.#session, options) as Promise<T>;

    const key = options.key ?? (isPost ? randomUUID() : undefined);
    return this.#send(method.toUpperCase(), path, { ...options, key });
  }

  /** Lists the runs that match the API's filters. */
  runs(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.RunInfo> {
    return this.#list("/v1/runs", filter, options);
  }

  /** Returns a run and its leases. */
  getRun(id: string, options?: CallOptions): Promise<wire.RunInfo> {
    return this.#send("GET", route`/v1/runs/${id}`, options);
  }

  /**
   * Adds time to the lifetime of a run or a job, as its creator or an admin. A `maxHoldMs` stays as it is.
   *
   * `id` is the run's ID, or any ID of the job. Throws `Conflict` if the run has ended, and `InvalidRequest` if it
   * would last longer than 30 days from its creation.
   */
  extendRun(id: string, byMs: number, options?: WriteOptions): Promise<wire.RunInfo> {
    return extendRun(this.#session, id, byMs, options);
  }

  /** Revokes a run's credential and ends its leases. */
  revokeRun(id: string, reason: string, options?: WriteOptions): Promise<wire.RunInfo> {
    return this.request("POST", route`/v1/runs/${id}/revoke`, { ...options, body: { reason } });
  }

  /** Returns a job with its attempts and its history. */
  getJob(jobId: string, options?: CallOptions): Promise<wire.JobDetails> {
    return this.#send("GET", route`/v1/assignments/${jobId}`, options);
  }

  /** Lists the jobs that match the API's filters, such as `state: "ready"`, without their histories. */
  jobs(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.JobDetails> {
    return this.#list("/v1/assignments", filter, options);
  }

  /** Lists the leases that match the API's filters. */
  leases(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.LeaseInfo> {
    return this.#list("/v1/leases", filter, options);
  }

  /** Returns a lease. */
  getLease(id: string, options?: CallOptions): Promise<wire.LeaseInfo> {
    return this.#send("GET", route`/v1/leases/${id}`, options);
  }

  /** Revokes a lease if it has this fence. */
  revokeLease(id: string, fence: number, reason: string, options?: CallOptions): Promise<wire.LeaseInfo> {
    return this.#post(route`/v1/leases/${id}/revoke`, { fence, reason }, options);
  }

  /** Returns the holders and waiters of a resource. */
  getResource(id: string, options?: CallOptions): Promise<wire.Resource> {
    // A valid ID needs no escaping, so its slashes stay in the path.
    return this.#send("GET", `/v1/resources/${id.replace(/[^\w.~:@+/-]/gu, encodeURIComponent)}`, options);
  }

  /** Finds conflicts among jobs and, by default, with live leases. Reserves nothing. */
  plan(
    jobs: readonly { name: string; scopes: Scopes }[],
    options: CallOptions & { againstLive?: boolean } = {},
  ): Promise<wire.Plan> {
    const body = {
      jobs: jobs.map(({ name, scopes }) => ({ name, write_set: writeSet(scopes) })),
      against_live: options.againstLive,
    };
    return this.#post("/v1/plan", body, { ...options, readOnly: true });
  }

  /** Lists the operations that match the API's filters. */
  operations(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.Operation> {
    return this.#list("/v1/operations", filter, options);
  }

  /** Returns an operation. */
  getOperation(id: string, options?: CallOptions): Promise<wire.Operation> {
    return this.#send("GET", route`/v1/operations/${id}`, options);
  }

  /** Claims an operation. The key must be the same after a restart. */
  async createOperation(
    key: string,
    request: wire.OperationRequest,
    options?: CallOptions,
  ): Promise<wire.Operation> {
    return this.#post("/v1/operations", request, { ...options, key });
  }

  /** Starts a queued operation under a held lease. Call it before the effect. */
  startOperation(id: string, lease?: string, options?: WriteOptions): Promise<wire.Operation> {
    return this.request("POST", route`/v1/operations/${id}/start`, { ...options, body: { lease } });
  }

  /** Records the outcome of a started operation, as its executor. */
  completeOperation(
    id: string,
    outcome: { state: wire.Ending; result?: wire.OperationResult },
    options?: CallOptions,
  ): Promise<wire.Operation> {
    return this.#post(route`/v1/operations/${id}/complete`, outcome, options);
  }

  /** Returns a started operation to the queue, because the attempt under `lease` had no effect. */
  requeueOperation(id: string, lease: string, options?: WriteOptions): Promise<wire.Operation> {
    return this.request("POST", route`/v1/operations/${id}/requeue`, { ...options, body: { lease } });
  }

  /** Makes the holder of `lease` the executor of an `unknown` operation. The target must deduplicate by key. */
  resumeOperation(id: string, lease: string, options?: WriteOptions): Promise<wire.Operation> {
    return this.request("POST", route`/v1/operations/${id}/resume`, { ...options, body: { lease } });
  }

  /** Cancels any principal's queued operation to free its business key. `lease` must be exclusive and cover it. */
  preemptOperation(id: string, lease: string, options?: WriteOptions): Promise<wire.Operation> {
    return this.request("POST", route`/v1/operations/${id}/preempt`, { ...options, body: { lease } });
  }

  /** Cancels an operation that has not started. */
  cancelOperation(id: string, options?: CallOptions): Promise<wire.Operation> {
    return this.#post(route`/v1/operations/${id}/cancel`, {}, options);
  }

  /** Records that the executor does not know the outcome. */
  markUnknown(
    id: string,
    note: { detail?: string; reference?: string } = {},
    options?: CallOptions,
  ): Promise<wire.Operation> {
    return this.#post(route`/v1/operations/${id}/unknown`, note, options);
  }

  /** Records the outcome of an `unknown` operation, with evidence from the target. */
  resolveOperation(
    id: string,
    outcome: { state: wire.Ending; evidence: unknown; result?: wire.OperationResult },
    options?: CallOptions,
  ): Promise<wire.Operation> {
    return this.#post(route`/v1/operations/${id}/resolve`, outcome, options);
  }

  /** Lists the approvals that match the API's filters. */
  approvals(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.Approval> {
    return this.#list("/v1/approvals", filter, options);
  }

  /** Returns an approval, with its statement if the caller may use it. */
  getApproval(id: string, options?: CallOptions): Promise<wire.Approval> {
    return this.#send("GET", route`/v1/approvals/${id}`, options);
  }

  /** Returns the approval once it is no longer pending, even if denied. Throws `ApprovalPending` after `waitMs`. */
  async waitForApproval(
    id: string,
    { waitMs = Infinity, ...options }: CallOptions & { waitMs?: number } = {},
  ): Promise<wire.Approval> {
    const deadline = now() + checkDuration("waitMs", waitMs);
    for (let pauseMs = 50; ; pauseMs *= 2) {
      const approval = await this.getApproval(id, options);
      if (approval.state !== "pending") return approval;
      if (now() >= deadline) {
        throw new ApprovalPending(
          "approval_pending",
          `approval ${id} is pending; ask an approver, then retry`,
          { operation: approval.operation_id ?? undefined, approvals: [id] },
        );
      }
      await sleep(Math.min(pauseMs, MAX_POLL_MS, deadline - now()), options.signal);
    }
  }

  /** Approves an operation. Pass the fingerprint that was reviewed. */
  approve(
    id: string,
    fingerprint: string,
    options: CallOptions & { validForMs?: number } = {},
  ): Promise<wire.Approval> {
    return this.#post(
      route`/v1/approvals/${id}/approve`,
      { fingerprint, valid_for_ms: options.validForMs },
      options,
    );
  }

  /** Denies an approval, which cancels its operation. */
  deny(id: string, reason: string, options?: CallOptions): Promise<wire.Approval> {
    return this.#post(route`/v1/approvals/${id}/deny`, { reason }, options);
  }

  /** Approves a number of one run's operations in advance. */
  allow(allowance: wire.AllowanceRequest, options?: WriteOptions): Promise<wire.Approval> {
    return this.request("POST", "/v1/approvals", { ...options, body: allowance });
  }

  /** Lists the audit records that match the API's filters. */
  audit(filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.AuditRecord> {
    return this.#list("/v1/audit", filter, options);
  }

  /** Returns the signed tree head of the audit journal. */
  auditHead(options?: CallOptions): Promise<wire.AuditHead> {
    return this.#send("GET", "/v1/audit/head", options);
  }

  /** Lists the audit records of one run. */
  journal(run: string, filter: Query = {}, options?: CallOptions): AsyncGenerator<wire.AuditRecord> {
    return this.#list(route`/v1/runs/${run}/journal`, filter, options);
  }

  /** Adds a target's receipt to the audit journal. */
  async addReceipt(receipt: Record<string, unknown>, options?: WriteOptions): Promise<void> {
    await this.request("POST", "/v1/audit", { ...options, body: receipt });
  }

  /** Returns the cluster's public keys. Needs no credential. */
  jwks(options?: CallOptions): Promise<wire.Jwks> {
    return this.#send("GET", "/.well-known/jwks.json", options);
  }

  /** Checks a write against the cluster's current state, and throws if it is not allowed. */
  verify(request: wire.VerifyRequest, options?: CallOptions): Promise<wire.Verdict> {
    return this.#post("/v1/verify", request, { ...options, readOnly: true });
  }

  /** Opens a stream that delivers every event after this call has returned. */
  watch(scope?: string, options: StreamOptions = {}): Promise<Watch> {
    return Watch.open(this.#session, scope, options);
  }

  /** Follows granted and ended leases, and reconnects indefinitely. Without `after`, starts with a snapshot. */
  fences({ withdrawals, ...options }: StreamOptions & { withdrawals?: boolean } = {}): AsyncGenerator<
    Batch<wire.FenceEvent | wire.Withdrawal | wire.PolicyChange>,
    void
  > {
    return follow(this.#session, withQuery("/v1/fences", { withdrawals, policy: withdrawals }), options);
  }

  async #send<T>(method: string, path: string, options?: SendOptions): Promise<T> {
    return (await this.#session.send<T>(method, path, options)).body;
  }

  #post<T>(path: string, body: unknown, options?: SendOptions): Promise<T> {
    return this.#send("POST", path, { ...options, body });
  }

  async *#list<T>(path: string, filter: Query, options?: CallOptions): AsyncGenerator<T> {
    const query = { ...filter };
    do {
      const page = await this.#send<{ items: T[]; next_cursor: string | null }>(
        "GET",
        withQuery(path, query),
        options,
      );
      yield* page.items;
      query.cursor = page.next_cursor;
    } while (query.cursor);
  }
}
