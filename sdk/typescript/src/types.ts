/** The JSON objects of the HTTP API. Fields keep their wire names. */

export type Mode = "exclusive" | "shared" | "optimistic";
export type Ending = "succeeded" | "failed";
export type OperationState = "awaiting_approval" | "queued" | "running" | "unknown" | "canceled" | Ending;

/** Allows access to the fields that are not declared here. See `/openapi.json` for all of them. */
type Extensible = Record<string, unknown>;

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
  conflicts?: { scope: string; lease: string; run: string; purpose?: string | null }[];
}

export interface WriteSetEntry {
  scope: string;
  mode: Mode;
  actions?: readonly string[];
}

export interface RunInfo extends Extensible {
  id: string;
  name: string;
  state: "active" | "ended" | "revoked" | "expired";
  labels: Record<string, string>;
  expires_in_ms: number;
  leases?: LeaseInfo[];
}

export interface PreviousHolder {
  lease: string;
  run: string;
  scope: string;
  ended: string;
  unknown_operations?: string[];
}

export interface LeaseInfo extends Extensible {
  id: string;
  run: string;
  state: "waiting" | "held" | "ended";
  write_set: WriteSetEntry[];
  fence?: number | null;
  grant?: string | null;
  reason?: string | null;
  ttl_ms: number;
  expires_in_ms: number;
  waited_ms: number;
  previous: PreviousHolder[];
}

export interface Resource extends Extensible {
  holders: (WriteSetEntry & { lease: string; run: string; fence: number; expires_in_ms: number })[];
  waiting: (WriteSetEntry & { lease: string; run: string; position: number })[];
}

export interface Plan extends Extensible {
  waves: string[][];
  conflicts: { between: string[]; scope: string; kind: string; blocking: boolean }[];
  conflicts_truncated: boolean;
  blocked: { job: string; by: { lease: string; run: string; scope: string }[] }[];
}

export interface Step {
  resource: string;
  action: string;
  command: unknown;
  expected_version?: string | null;
  compensation: { action: string; command: unknown };
}

export interface OperationRequest {
  resource: string;
  action: string;
  command?: unknown;
  steps?: Step[];
  expected_version?: string | null;
  business_key?: string | null;
  lease?: string | null;
  undoes?: string | null;
}

export interface OperationResult {
  status?: number | null;
  reference?: string | null;
  body?: unknown;
}

export interface Operation extends OperationRequest, Extensible {
  id: string;
  key: string;
  state: OperationState;
  fingerprint: string;
  outcome?: "created" | "replayed" | "reused" | null;
  approval?: string | null;
  executor?: { run: string; lease: string } | null;
  result?: OperationResult | null;
  detail?: string | null;
  step_keys: { key: string; compensation_key: string }[];
}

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
  step_statements: { key: string; statement: string }[];
  expires_in_ms: number;
}

export interface AllowanceRequest {
  run: string;
  scopes: string[];
  actions: string[];
  count: number;
  valid_for_ms?: number;
}

export interface AuditRecord extends Extensible {
  seq: number;
  at: string;
  event: string;
  stage: string;
  resources: string[];
}

export interface AuditHead extends Extensible {
  size: number;
  root: string;
  signed: string;
}

export interface VerifyRequest {
  grant: string;
  resource: string;
  action: string;
  key?: string;
  fingerprint?: string;
  statement?: string;
  expected_version?: string;
}

export interface Verdict extends Extensible {
  allowed: boolean;
  lease: string;
  fence: number;
  approval_required?: boolean;
}

export interface Jwks {
  cluster: string;
  keys: { kty: string; crv: string; x: string; kid: string }[];
}

export interface WatchEvent extends Extensible {
  type: string;
  at: string;
  lease?: string;
  run?: string | null;
  to_decide?: Approval | null;
}

export interface FenceEvent {
  lease: string;
  fence: number;
  scopes: { s: string; m: "x" | "s" | "o" }[];
  ended: string | null;
  end_fence: number | null;
}

export interface Withdrawal {
  withdrawn: string;
  until_unix_ms: number;
}
