/**
 * The client for ringfence. A job holds a lease on resources, and writes in steps.
 *
 * - For an unchanged command, run `ringfence exec -- COMMAND`, which needs no SDK.
 * - For a worker or an agent, create a job with `Client.assignJob`, and run it with `Client.take`.
 * - For one function, use `Client.once`.
 * - For a service, add the guard from `ringfence/guard`, and `protect` its tables.
 */
export type { Api, WriteOptions } from "./transport/api.js";
export type { AssignJobOptions, TakeOptions } from "./job/jobs.js";
export type { CancelOptions } from "./job/cancel.js";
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
  Frozen,
  Gone,
  InvalidRequest,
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
} from "./common/errors.js";
export { type FetchOptions, gatewayFetch, type GatewayOptions, guardFetch } from "./fetch.js";
export type { OutgoingRequest } from "./request/classify.js";
export { resourcesToRead } from "./request/evidence.js";
export { canonicalJson, fingerprint } from "./common/fingerprint.js";
export type { LeaseOptions } from "./lease/holder.js";
export type { Lease, StepOptions, TakenLease } from "./lease.js";
export { isResourceId, resourceId, scopeFromName } from "./common/names.js";
export type { Attempt } from "./once/attempt.js";
export type { OnceFunction, OnceOptions, OnceWork } from "./once/once.js";
export { oneOf, someOf, type OneOf, type PooledScopes, type Scope, type Scopes } from "./common/options.js";
export type { JobWaitOptions } from "./job/readiness.js";
export type { Run } from "./run.js";
export type { History, HistoryWrite } from "./job/history.js";
export type { CallOptions } from "./transport/session.js";
export type { Batch } from "./transport/stream.js";
export type * from "./common/types.js";
export type { StreamOptions, Watch } from "./transport/watch.js";
