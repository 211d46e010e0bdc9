/** The JSON objects of the HTTP API. Fields keep their wire names. */

/** The access that a lease gives to a scope. */
export type Mode = "exclusive" | "shared" | "optimistic";
/** A known outcome of an operation. */
export type Ending = "succeeded" | "failed";
/** The state of an operation. */
export type OperationState = "awaiting_approval" | "queued" | "running" | "unknown" | "canceled" | Ending;

/** Allows access to the fields that are not declared here. See `/openapi.json` for all of them. */
type Extensible = Record<string, unknown>;

/** The body of an error response. */
export interface Problem extends Extensible {
  error: string;
  status: number;
  detail: string;
  category: string;
  retryable: boolean;
  resolver: string;
  applied?: "no" | "unknown" | null;
  field?: string | null;
  retry_after_ms?: number | null;
  reason?: string | null;
  operation?: string | null;
  /** Whether a wait has lost its queue position because its client stopped polling. */
  abandoned?: boolean;
  conflicts?: { scope: string; lease: string; run: string; purpose?: string | null }[];
}

/** One scope of a write set. */
export interface WriteSetEntry {
  scope: string;
  mode: Mode;
  actions?: readonly string[];
}

/** A run, as the cluster reports it. */
export interface RunInfo extends Extensible {
  id: string;
  name: string;
  state: "active" | "ended" | "revoked" | "expired";
  labels: Record<string, string>;
  expires_in_ms: number;
  leases?: LeaseInfo[];
}

/** An earlier lease on the same resources that ended uncleanly. */
export interface PreviousHolder {
  lease: string;
  run: string;
  scope: string;
  ended: string;
  unknown_operations?: string[];
}

/** A lease, as the cluster reports it. */
export interface LeaseInfo extends Extensible {
  id: string;
  run: string;
  state: "waiting" | "held" | "ended";
  write_set: WriteSetEntry[];
  /** The scopes of which a waiting lease needs one, besides its write set. */
  pool?: WriteSetEntry[];
  /** The number of members that it needs, if that is more than one. */
  pool_count?: number;
  /** The members that it skips, because they are frozen or forbidden. */
  skipped?: string[];
  /** The member of the pool that was granted, or the first of several. It is also in the write set. */
  chosen?: string;
  /** All members that were granted, if there are several. */
  members?: string[];
  fence?: number | null;
  grant?: string | null;
  reason?: string | null;
  /** Whether its wait has lost its queue position because its client stopped polling. */
  abandoned?: boolean;
  /** The reason for the freeze that keeps a held lease from writing. */
  frozen?: string;
  ttl_ms: number;
  expires_in_ms: number;
  waited_ms: number;
  previous: PreviousHolder[];
}

/** A job with its attempts and its history. */
export interface JobDetails extends Extensible {
  id: string;
  job: string;
  state: "waiting" | "reserved" | "taken" | "finished" | "canceled" | "expired";
  /** False only for a non-strict assignment, which has no history and which `take` rejects. */
  strict: boolean;
  /** Empty unless the job is reserved or taken. */
  write_set: WriteSetEntry[];
  /** The latest 20 attempts, oldest first. */
  attempts: JobAttempt[];
  may_be_incomplete: boolean;
  /** The steps and writes of a job, oldest first. */
  history: HistoryEntry[];
  /** The latest ID of the same job, if `id` is an earlier one. */
  continued_by: string | null;
  /** Whether a worker has paused the job. Its `state` is then `expired`. */
  is_paused?: boolean;
  /** The number of attempts in a row without progress after which the job stops. */
  max_attempts?: number;
  /** Whether the job has reached `max_attempts`, and waits for `continueJob`. */
  is_stopped?: boolean;
  /** The reason that the job needs a person. */
  attention?: { cause: string; step?: string | null } | null;
  /** The approvals that the job's latest pause has named. */
  waits_for?: string[];
  /** Whether any of `waits_for` is no longer pending, and the job needs a worker. */
  is_ready?: boolean;
  /** The number of attempts in a row without an applied write. Present from 3 on, when the job counts as stuck. */
  idle_attempts?: number;
  /** Why the job holds its write set and does nothing with it. It then counts as stuck. */
  stuck_because?: "no_worker" | "hung_worker" | "denied";
  /** The number of calls that the job has finished without, unless their tool wrote the resource later. Absent if 0. */
  unapplied_count?: number;
  /** Up to 100 calls that the job has finished without. Absent in lists, and if there are none. */
  unapplied_calls?: StoredCall[];
}

/** A call that an agent has not applied, as its finished job stores it. */
export interface StoredCall extends Extensible {
  tool: string;
  /** Up to 1,000 bytes of JSON text. Empty for a delegation, if it had a credential, or if the caller may not read it. */
  arguments: string;
  /** The `state` of the `UnappliedCall`. */
  state: string;
  /** The approver's reason for a denial. */
  reason?: string;
  /** Whether the same tool has written its resource later, which may have replaced this call. */
  is_written_later?: boolean;
}

/** One worker's attempt at a job. */
export interface JobAttempt extends Extensible {
  number: number;
  run: string;
  worker: string;
  fence: number;
  started_at: string;
  queue_attempt: number | null;
  is_resumed: boolean;
  reason: string | null;
  /** `RINGFENCE_WORKER_NAME` of the worker, or else its host and process ID. */
  worker_name?: string;
  /** The way in which the attempt ended, such as `finished`, `paused`, `failed` or `expired`. */
  end?: string;
  ended_at?: string;
}

/** The outcome of a job's write. A `failed` command or tool may have done part of its work, and a restore has removed a `lost` write. */
export type HistoryOutcome = "not_done" | "unknown" | "done" | "failed" | "lost";

/** A step, or a write of a resumed attempt. */
export interface HistoryEntry extends Extensible {
  /** The position in the history, starting at 1. */
  number: number;
  name: string | null;
  key: string;
  /** The method and the URL without its query, or the action of an operation. `null` if nothing was written. */
  target: string | null;
  /** `null` for a direct request to a guarded service. */
  operation: string | null;
  /** The operation that carries the approval of a direct request to a guarded service. */
  approval_operation?: string;
  resource: string | null;
  /** The attempt that last sent the write. */
  attempt: number;
  /** The last attempt that called the step. `null` if this is not a step. */
  called_in: number | null;
  outcome: HistoryOutcome;
  status: number | null;
  /** Whether a gateway may still report the outcome. */
  is_in_flight: boolean;
  /** The number of times that the write was sent to a guarded service. */
  sends: number;
  /** The ID of the guard that responded. */
  guard: string | null;
  /** Whether the step has returned a result. */
  is_finished: boolean;
  /** The number of the entry that this step undoes. */
  undoes: number | null;
  /** The number of the entry that has undone this step. */
  undone_by: number | null;
  /** The headers and query parameters that a lookup needs. Those that may be secret are withheld, and have a digest. */
  route?: { headers?: [string, string][]; query?: string[]; withheld?: [string, string][] } | null;
  /** A person's decision about the step. */
  resolution?: "done" | "again" | null;
  /** The tool call that the step stands for. */
  tool?: { name: string; conversation: string; reply: string; arguments: string } | null;
  /** The digest of the step's arguments. */
  arguments?: string | null;
  /** A number that rises each time that a tool call starts to run. */
  order?: number | null;
  /** Whether the step's last write was rejected as stale. */
  is_stale?: boolean;
  /** Whether the gateway has rejected a write that another client sent for the step. */
  is_rejected?: boolean;
}

/** The holders, waiters and gateway writes of a resource. */
export interface Resource extends Extensible {
  holders: (WriteSetEntry & { lease: string; run: string; fence: number; expires_in_ms: number })[];
  waiting: (WriteSetEntry & { lease: string; run: string; position: number })[];
  /** Absent if there are none. */
  writes?: ResourceWrite[];
}

/** A gateway write that blocks a resource, waits for it or was recently rejected. */
export interface ResourceWrite extends Extensible {
  role: "blocking" | "waiting" | "rejected" | "settled";
  operation: string;
  state: OperationState;
  resource: string;
  action: string;
  run?: string | null;
  /** The method, path and query, if the caller may read the operation's command. */
  request?: string | null;
  requested_at: string;
  /** The reason that the write blocks or was rejected. */
  detail?: string | null;
  settles_at?: string | null;
}

/** The conflicts among jobs, and an order that avoids them. */
export interface Plan extends Extensible {
  waves: string[][];
  conflicts: { between: string[]; scope: string; kind: string; blocking: boolean }[];
  conflicts_truncated: boolean;
  blocked: { job: string; by: { lease: string; run: string; scope: string }[] }[];
}

/** The request that claims an operation. */
export interface OperationRequest {
  resource: string;
  action: string;
  command?: unknown;
  expected_version?: string | null;
  /** The member of that name in a preview or in `409 approval_required`. The approval is bound to it. */
  read_positions?: string | null;
  /** The member of that name in a preview or in `409 approval_required`, unchanged. It shows the approver what will change. */
  summary?: Record<string, unknown> | null;
  business_key?: string | null;
  lease?: string | null;
  undoes?: string | null;
}

/** The target's response to an operation. */
export interface OperationResult {
  status?: number | null;
  reference?: string | null;
  body?: unknown;
}

/** The cluster's record of one intended action. */
export interface Operation extends OperationRequest, Extensible {
  id: string;
  key: string;
  tenant?: string;
  state: OperationState;
  fingerprint: string;
  outcome?: "created" | "replayed" | "reused" | null;
  approval?: string | null;
  executor?: { run: string; lease: string } | null;
  result?: OperationResult | null;
  detail?: string | null;
  /** A gateway write without a key that was rejected has `not_sent` or `stale_read`, and the cause in `detail`. */
  cancel_reason?: string;
  /** Further resources that a gateway request writes. */
  other_resources?: string[];
  /** Resources that a gateway request reads, such as the source of a copy. */
  sources?: string[];
  /** The time at which a gateway write of unknown outcome stops blocking other writes. */
  settles_at?: string;
  /** Whether the outcome is still unknown, but the operation blocks no other write. */
  is_settled?: boolean;
  /** The findings of the gateway's check for lost updates. Absent if there are none. */
  check?: Record<string, unknown>;
  /** The idempotency key that the gateway sent to the upstream. Absent unless it is the client's own. */
  upstream_key?: string;
}

/** A request for a decision, or the decision. */
export interface Approval extends Extensible {
  id: string;
  state: "pending" | "approved" | "consumed" | "denied" | "expired" | "superseded";
  operation_id?: string | null;
  resource?: string | null;
  action?: string | null;
  command?: unknown;
  effect?: string | null;
  fingerprint?: string | null;
  reason?: string | null;
  statement?: string | null;
  expires_in_ms: number;
}

/** The request that approves operations of one run in advance. */
export interface AllowanceRequest {
  run: string;
  scopes: string[];
  actions: string[];
  count: number;
  valid_for_ms?: number;
}

/** One record of the audit journal. */
export interface AuditRecord extends Extensible {
  seq: number;
  at: string;
  event: string;
  stage: string;
  resources: string[];
}

/** The signed tree head of the audit journal. */
export interface AuditHead extends Extensible {
  size: number;
  root: string;
  signed: string;
}

/** A write to check against the cluster's current state. */
export interface VerifyRequest {
  grant: string;
  resource: string;
  action: string;
  key?: string;
  fingerprint?: string;
  statement?: string;
  expected_version?: string;
}

/** The response for an allowed write. */
export interface Verdict extends Extensible {
  allowed: boolean;
  lease: string;
  fence: number;
  approval_required?: boolean;
}

/** The cluster's ID and public keys. */
export interface Jwks {
  cluster: string;
  keys: { kty: string; crv: string; x: string; kid: string }[];
}

/** One event of a watch. */
export interface WatchEvent extends Extensible {
  type: string;
  at: string;
  lease?: string;
  run?: string | null;
  to_decide?: Approval | null;
}

/** A granted or ended lease, as reported to targets. */
export interface FenceEvent {
  lease: string;
  fence: number;
  scopes: { s: string; m: "x" | "s" | "o" }[];
  ended: string | null;
  end_fence: number | null;
}

/** The tenant's current policies and freezes. A grant that predates them must be renewed. */
export interface PolicyChange {
  /** The version of the policies, which a grant has in its claim `policy`. */
  policy: number;
  /** The freezes in force. A grant whose claim `last_freeze` is below a `number` predates that freeze. */
  freezes?: { number: number; scope: string | null; reason: string }[];
}

/** An approval whose statements a target must reject. */
export interface Withdrawal {
  withdrawn: string;
  until_unix_ms: number;
}
