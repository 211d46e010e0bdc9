// The API bodies of assigned jobs. `/openapi.json` describes their fields.

/**
 * @typedef {{number: number, run: string, worker: string, fence: number, started_at: string,
 *   is_resumed: boolean, reason: string | null, worker_name?: string, end?: string, ended_at?: string}} Attempt
 * @typedef {{name: string, conversation: string, arguments: string}} ToolCall
 * @typedef {{number: number, name: string | null, target: string | null, operation: string | null,
 *   resource: string | null, attempt: number, outcome: string, status: number | null, is_finished: boolean,
 *   undoes: number | null, undone_by: number | null, called_in: number | null, is_stale?: boolean,
 *   resolution?: "done" | "again", tool?: ToolCall, approval_operation?: string}} HistoryEntry
 * @typedef {{tool: string, arguments?: string, state: string, reason?: string,
 *   is_written_later?: boolean}} UnappliedCall
 * @typedef {{id: string, job: string, state: string, strict: boolean, created_by: string, created_at: string,
 *   write_set: import("../explore/types.js").WriteSetEntry[], attempts: Attempt[], may_be_incomplete: boolean,
 *   history: HistoryEntry[], continued_by: string | null, is_paused?: boolean, is_ready?: boolean,
 *   max_attempts?: number, is_stopped?: boolean,
 *   waits_for?: string[], idle_attempts?: number, unapplied_count?: number, unapplied_calls?: UnappliedCall[],
 *   earlier_runs?: string[], stuck_because?: string, attention?: {cause: string, step: string | null}}} Job
 */

export {};
