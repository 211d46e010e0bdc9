import type { Client } from "../client.js";
import type { Approval, OperationRequest } from "../common/types.js";
import type { Lease } from "../lease.js";
import type { LeaseOptions } from "../lease/holder.js";
import type { Run } from "../run.js";
import type { Attempt } from "./attempt.js";

/** The handles that exist already. An execution creates and ends the others. */
export interface Context {
  client: Client;
  run?: Run;
  lease?: Lease;
}

/** The options of a run-once function, applied to the input of one call. */
export interface Intent {
  request: OperationRequest;
  slot: string;
  lease: LeaseOptions;
  idempotent: boolean;
  accept: readonly number[];
  waitMs: number;
  approvalWaitMs?: number;
  onApproval?: (approval: Approval) => unknown;
  noEffect?: (error: unknown) => boolean | PromiseLike<boolean>;
  parse?: (stored: unknown) => unknown;
  signal?: AbortSignal;
  work: (attempt: Attempt) => unknown;
}
