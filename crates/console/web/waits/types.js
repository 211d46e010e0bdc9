// The server's explanations of waits. `/openapi.json` describes their fields.

/** @import { Conflict, Lease } from "../explore/types.js" */

/**
 * @typedef {{kind: string, text: string, approval?: string, operation?: string}} Cause
 * @typedef {{conflict: Conflict, run_name: string, depth: number, is_root: boolean, causes: Cause[]}} ChainLink
 * @typedef {{lease: Lease, blocker_count: number, blockers: ChainLink[], text: string}} Wait
 * @typedef {{text: string, command: string}} Remedy
 * @typedef {{text: string, causes: Cause[], waits: Wait[], remedies: Remedy[]}} Explanation
 *
 * @typedef {{lease: string, run: string, run_name: string | null, scope: string}} PastBlocker
 * @typedef {{lease: string, run: string, run_name: string | null, fence: number | null,
 *   held: {scope: string, mode: string | null}[], queued_at: string | null, granted_at: string | null,
 *   ended_at: string | null, end_reason: string | null, blockers: PastBlocker[], text: string,
 *   waited_ms: number | null, frozen_ms?: number}} PastLease
 * @typedef {{leases: PastLease[], previous?: PastLease, truncated: boolean}} LeaseHistory
 */

export {};
