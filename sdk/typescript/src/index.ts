/** The client for ringfence, a lease service with fencing tokens. The guard is in `ringfence/guard`. */
export type { Api, WriteOptions } from "./api.js";
export type { AssignOptions, TakeOptions } from "./assignments.js";
export { Client, type ClientOptions, type RunOptions } from "./client.js";
export {
  AlreadyWritten,
  ApiError,
  ApprovalDenied,
  ApprovalPending,
  AssignmentCanceled,
  AssignmentError,
  AssignmentExpired,
  AssignmentFinished,
  AssignmentPaused,
  Busy,
  ConfigurationError,
  Conflict,
  Failed,
  Forbidden,
  ForeignAssignment,
  Gone,
  InvalidRequest,
  JobsFailed,
  LeaseLost,
  NoEffect,
  NotFound,
  OutcomeUnknown,
  RingfenceError,
  Stale,
  StepError,
  Unauthorized,
  Unavailable,
  WriteLost,
  WriteRejected,
} from "./errors.js";
export { type FetchOptions, gatewayFetch, type GatewayOptions, guardFetch } from "./fetch.js";
export { canonicalJson, fingerprint } from "./fingerprint.js";
export type { Job, JobOptions, JobResults } from "./jobs.js";
export type { LeaseOptions } from "./lease/holder.js";
export type { Lease, StepOptions, TakenLease } from "./lease/lease.js";
export { isResourceId, resourceId, scopeFromName } from "./names.js";
export type { Attempt } from "./once/attempt.js";
export type { OnceFunction, OnceOptions, OnceWork } from "./once/once.js";
export { IntentStore } from "./once/store.js";
export type { Scope, Scopes } from "./options.js";
export type { Run } from "./run.js";
export type { History, HistoryWrite } from "./strict/history.js";
export type { CallOptions } from "./transport/session.js";
export type { Batch } from "./transport/stream.js";
export type * from "./types.js";
export type { StreamOptions, Watch } from "./watch.js";
