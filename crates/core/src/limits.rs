//! Limits and retention periods of the state machine.

/// Range of a lease's TTL, in milliseconds: 1 second to 1 hour.
pub const TTL_MS: core::ops::RangeInclusive<u64> = 1000..=3_600_000;
/// Range of a run's lifetime, in milliseconds: 1 second to 30 days.
pub const LIFETIME_MS: core::ops::RangeInclusive<u64> = 1000..=2_592_000_000;
/// Minimum number of segments in a scope's resource ID.
pub const MIN_SEGMENTS: usize = 2;
/// Maximum number of scopes in a run's `allow` list or in an allowance.
pub const MAX_ALLOW: usize = 256;
/// Maximum number of held and waiting leases per run.
pub const MAX_LEASES_PER_RUN: usize = 10_000;
/// Approximate maximum number of write set entries returned when reading a run.
pub const MAX_RUN_VIEW_ENTRIES: usize = 10_000;
/// Maximum number of held and waiting leases per cluster.
pub const MAX_LIVE_LEASES: u64 = 2_000_000;
/// Maximum number of write set entries across all held and waiting leases. This limits memory use, because a
/// lease can have 256 entries of up to 512 bytes each.
pub const MAX_LIVE_ENTRIES: u64 = 4_000_000;
/// Maximum time in the wait queue, in milliseconds: 30 days.
pub const MAX_WAIT_MS: u64 = ringfence_protocol::api::MAX_WAIT_MS;
/// Maximum time for which one poll waits, in milliseconds.
pub const MAX_POLL_MS: u64 = 300_000;
/// Range of one extension of a run, in milliseconds.
pub const EXTENSION_MS: core::ops::RangeInclusive<u64> = 1..=2_592_000_000;
/// Range of a lease's optional maximum hold time, in milliseconds: 1 second to the maximum run lifetime.
pub const MAX_HOLD_MS: core::ops::RangeInclusive<u64> = 1000..=2_592_000_000;
/// Range of the time a lease may go without reported progress, in milliseconds.
pub const STALL_MS: core::ops::RangeInclusive<u64> = 1000..=3_600_000;
/// Maximum lock delay, in milliseconds. This limits how long a faulty client can block a scope after its
/// lease ends.
pub const MAX_LOCK_DELAY_MS: u64 = 60_000;
/// Time beyond the grace period for which a waiter stays queued without a node reporting its client as
/// connected, in milliseconds. Twice the reporting interval.
pub const KEEPALIVE_SLACK_MS: u64 = 500;
/// Time beyond the grace period without a report from a node, after which its waiters count as disconnected, in
/// milliseconds. Twice the reporting interval.
pub const PRESENCE_SLACK_MS: u64 = 1000;
/// Time for which a waiter that is polled in a batch keeps its position after its node has stopped reporting, in
/// milliseconds. Its client needs that long to notice a hung node and to poll another.
pub const NODE_FAILURE_GRACE_MS: u64 = 15_000;
/// Time in which a lease that was granted from the queue must be renewed, whatever its TTL, in milliseconds.
pub const COLLECTION_MS: u64 = 10_000;
/// Maximum number of waiters per run.
pub const MAX_WAITERS_PER_RUN: usize = 256;
/// Maximum number of waiters per scope.
pub const MAX_WAITERS_PER_SCOPE: usize = 1024;
/// Maximum number of waiters per cluster.
pub const MAX_WAITERS: usize = 100_000;
/// Maximum number of retained waits that ended without a lease. Above this, the oldest are evicted early.
pub const MAX_ENDED_WAITS: usize = 100_000;
/// Maximum number of renewals per batch.
pub const MAX_BATCH_RENEWALS: usize = ringfence_protocol::api::MAX_RENEWALS;
/// Maximum number of ended leases reported in a heartbeat response.
pub const MAX_ENDED_IN_HEARTBEAT: usize = 1000;
/// Lifetime of a run created for a break-glass request, in milliseconds.
pub const EMERGENCY_RUN_MS: u64 = 3_600_000;
/// Maximum number of active runs per tenant.
pub const MAX_RUNS_PER_TENANT: u64 = 100_000;
/// Maximum number of tokens per tenant.
pub const MAX_TOKENS_PER_TENANT: usize = 1000;
/// Maximum number of sessions and sign-in codes per tenant.
pub const MAX_SESSIONS_PER_TENANT: usize = 5000;
/// Maximum number of sessions and sign-in codes per credential. A further one ends the oldest.
pub const MAX_SESSIONS_PER_CREDENTIAL: usize = 20;
/// Maximum number of tokens in a session.
pub const MAX_SESSION_TOKENS: usize = 5;
/// Range of a session's lifetime, in milliseconds.
pub const SESSION_TTL_MS: core::ops::RangeInclusive<u64> = 1000..=604_800_000;
/// Maximum lifetime of a one-time sign-in code, in milliseconds.
pub const SIGN_IN_CODE_TTL_MS: u64 = 600_000;
/// Maximum number of retained idempotency keys, excluding those that identify operations. At the limit, new
/// keys are rejected until old ones expire.
///
/// A lease's key is retained for 10 minutes after it ends, and one tenant may use 75% of the limit. This
/// allows a sustained 7,400 leases per second.
pub const MAX_REQUEST_RECORDS: usize = 6_000_000;
/// Retention of ended leases and their idempotency keys, in milliseconds.
pub const LEASE_RETENTION_MS: u64 = 600_000;
/// Time beyond its TTL for which a lease that ended without a release is retained, in milliseconds. It exceeds the
/// time for which a guard accepts an expired grant (default: 5 s), so that a restarting target still learns of the end.
pub const GRANT_SLACK_MS: u64 = 60_000;
/// Retention of ended runs, revoked tokens and idempotency keys that do not identify a lease or operation, in
/// milliseconds.
pub const RECORD_RETENTION_MS: u64 = 86_400_000;
/// Maximum number of retained ended leases. Above this, leases are evicted early, starting with the oldest
/// clean releases.
pub const MAX_ENDED_LEASES: usize = 250_000;
/// Maximum number of write set entries retained for ended leases and, separately, for ended waits. Above
/// this, records are evicted early.
pub const MAX_ENDED_ENTRIES: u64 = 500_000;
/// Maximum number of retained ended runs.
pub const MAX_ENDED_RUNS: usize = 250_000;
/// Maximum number of retired node IDs. At the limit, no more nodes can be removed.
pub const MAX_RETIRED_NODES: usize = 10_000;
/// Maximum number of unfinished and recently finished operations in memory. At the limit, new operations are
/// rejected.
pub const MAX_OPERATIONS: usize = 1_000_000;
/// Approximate maximum memory for operations and approvals, in bytes. At the limit, new ones are rejected.
pub const MAX_OPERATION_BYTES: u64 = 512 << 20;
/// Maximum number of recently finished operations kept in memory. Fewer are kept once half of the memory for
/// operations is in use.
pub const MAX_RECENT_OPERATIONS: usize = 1000;
/// Number of archived operations without an approval whose entries stay in memory.
pub const MAX_CACHED_OPERATIONS: usize = 20_000;
/// Number of archived operations with an approval whose entries stay in memory.
pub const MAX_CACHED_APPROVALS: usize = 50_000;
/// Range of the retention period for finished operations, in days. Of the others, only settled ones are evicted.
/// The minimum equals the retention of superseded approvals, which must not outlive their operations.
pub const RETENTION_DAYS: core::ops::RangeInclusive<u16> = 1..=365;
/// Range of an audit retention class, in days: 1 day to 10 years.
pub const CLASS_DAYS: core::ops::RangeInclusive<u64> = 1..=3660;
/// Maximum number of retention classes per tenant.
pub const MAX_CLASSES: usize = 32;
/// Time for which the keys of evicted operations are retained to prevent reuse, in milliseconds: 90 days.
pub const RETIRED_KEY_RETENTION_MS: u64 = 90 * RECORD_RETENTION_MS;
/// Maximum number of retained keys of evicted operations. Above this, the oldest are evicted early.
pub const MAX_RETIRED_KEYS: usize = 1_000_000;
/// Maximum number of retained approvals. At the limit, new approvals are rejected.
pub const MAX_APPROVALS: usize = 1_000_000;
/// Default time an approval waits for a decision, in milliseconds: 10 minutes.
pub const PENDING_APPROVAL_MS: u64 = 600_000;
/// Range of an approval's validity period, in milliseconds: 1 second to 1 day.
pub const APPROVAL_MS: core::ops::RangeInclusive<u64> = 1000..=RECORD_RETENTION_MS;
/// Range of the decision timeout that a policy can set, in milliseconds: 1 second to 7 days.
pub const APPROVE_WITHIN_MS: core::ops::RangeInclusive<u64> = 1000..=7 * RECORD_RETENTION_MS;
/// Maximum value of a rule's `approval_after`.
pub const MAX_APPROVAL_AFTER: u64 = 1_000_000;
/// Maximum number of operations per allowance.
pub const MAX_OPERATIONS_PER_ALLOWANCE: u64 = 1000;
/// Maximum batch of expirations or evictions in one log entry. Later entries process the rest. An unbounded
/// batch could delay Raft heartbeats and trigger an election.
pub const MAX_EXPIRATIONS_PER_ENTRY: usize = 2000;
/// Number of fences reserved for ending leases. They are never issued to new leases.
pub const RESERVED_FENCES: u64 = 1 << 32;
/// Time that one gateway attempt may take, in milliseconds.
pub const GATEWAY_ATTEMPT_MS: core::ops::RangeInclusive<u64> = 100..=3_700_000;
/// Maximum number of sends of one gateway operation whose outcome is unknown.
pub const MAX_GATEWAY_SENDS: usize = 100;
/// Maximum number of resources with a gateway version. Evicting one can only cause an unnecessary 412.
pub const MAX_GATEWAY_VERSIONS: usize = 200_000;
/// Time for which a queued gateway write keeps its position and its automatic lease without a keepalive, in
/// milliseconds. It exceeds the time that a gateway may take to connect to its upstream.
pub const WRITE_PICKUP_MS: u64 = 12_000;
/// Time that a gateway has to confirm that it sent a final response, in milliseconds. After that, an identical request
/// without a key counts as a retry.
pub const CONFIRM_DELIVERY_MS: u64 = 5000;
/// Range of a gateway route's `settle_ms`, in milliseconds: 1 millisecond to 1 hour.
pub const SETTLE_MS: core::ops::RangeInclusive<u64> = 1..=3_600_000;
/// Size of the record of what one run has seen, in bytes. An object takes 384 bytes, its ID, and 16
/// bytes for each field. After an overflow, a write of an existing object is rejected if it may have changed.
pub const MAX_BASIS_BYTES_PER_RUN: usize = 8 << 20;
/// Size of those records for all runs of a tenant, in bytes, above which the record of a run stops growing.
pub const MAX_BASIS_BYTES_PER_TENANT: usize = 256 << 20;
/// Size that the record of a run can reach even if its tenant has reached the limit, in bytes.
pub const MIN_BASIS_BYTES_PER_RUN: usize = 64 << 10;
/// Maximum number of unfinished calls of `retry_on_conflict` whose reads the gateway keeps for one run. Together they
/// have the size limit of a run's record. The write of a displaced call gets 412, and its function is called again.
pub const MAX_CALLS_PER_RUN: usize = 512;
/// Number of displaced calls that are still recognized. An earlier one counts as having read nothing.
pub const MAX_EVICTED_CALLS_PER_RUN: usize = 4096;
/// Size of the record of a tenant's latest changes, in bytes. An object with one writer takes 304 bytes.
pub const MAX_CHANGE_BYTES_PER_TENANT: usize = 48 << 20;
/// Time without a command after which a shared run of `exec` or `mcp` ends, in milliseconds.
pub const JOINED_RUN_IDLE_MS: u64 = 12 * 3_600_000;

/// Time after which a command that was killed on another machine no longer keeps its shared run busy, in milliseconds.
pub const COMMAND_SILENCE_MS: u64 = 30 * 60_000;

/// Maximum number of commands of one agent that run at once, each in its own run.
pub const MAX_COMMANDS_PER_AGENT: usize = 256;

/// Age from which a shared run is replaced before its next command, which could otherwise outlast it, in milliseconds.
pub const MAX_COMMAND_RUN_AGE_MS: u64 = 15 * 24 * 3_600_000;

/// Time after which the run of one `exec` or `mcp` process ends if that process is gone or suspended, in milliseconds.
pub const OWN_RUN_IDLE_MS: u64 = 3 * RECORD_RETENTION_MS;

/// Number of a tenant's settled gateway writes of unknown outcome, above which the oldest are archived.
pub const MAX_SETTLED_PER_TENANT: usize = 2000;

/// Size of those writes, in bytes, above which the oldest are archived.
pub const MAX_SETTLED_BYTES_PER_TENANT: u64 = 16 << 20;

/// Maximum number of a tenant's Terraform locks that are held, or that have expired in an active run.
pub const MAX_LOCKS_PER_TENANT: usize = 10_000;
/// Maximum number of scopes of lost leases per run. A run that loses more gets no automatic lease at all.
pub const MAX_LOST_SCOPES_PER_RUN: usize = 1000;
/// Maximum number of a run's gateway writes without a key whose final response has not been delivered.
pub const MAX_UNDELIVERED_PER_RUN: usize = 10_000;
/// Maximum number of a run's canceled MCP requests that are retained, and also of its responses that can still be canceled.
pub const MAX_CANCELLATIONS_PER_RUN: usize = 64;

/// Maximum number of names in the `workers` of a job.
pub const MAX_WORKERS: usize = 64;
/// Number of a job's latest attempts that are retained.
pub const MAX_LISTED_ATTEMPTS: usize = 20;
/// Maximum number of keys in a job's history. A step or a write has one, and a run-once call in a step another.
pub const MAX_HISTORY_KEYS: usize = 20_000;
/// Maximum size of a step's result as JSON, in bytes.
pub const MAX_STEP_RESULT_BYTES: usize = 32 << 10;
/// Maximum size of the read positions that are stored with a step's result, in bytes.
pub const MAX_STEP_POSITIONS_BYTES: usize = 16 << 10;
/// Maximum length of the method and URL of a write in a history, without the query, in bytes.
pub const MAX_HISTORY_TARGET_BYTES: usize = 2048;
/// Maximum number of outcomes in one report to a history.
pub const MAX_FINDINGS: usize = 500;
/// Size that each key of a history counts for, in bytes.
pub const HISTORY_ENTRY_BYTES: u64 = 1024;
/// Approximate maximum memory for the histories of open jobs, in bytes. At the limit, new steps are rejected.
pub const MAX_HISTORY_BYTES: u64 = 512 << 20;
/// Time after which a job that has ended moves to the archive, in milliseconds.
pub const RECENT_JOB_MS: u64 = 3_600_000;
/// Number of ended jobs in memory above which the oldest move to the archive sooner.
pub const MAX_RECENT_JOBS: usize = 1000;
/// Size of the histories of finished jobs, and also of the other jobs, above which ended ones move sooner, in bytes.
pub const MAX_RECENT_JOB_BYTES: u64 = 16 << 20;
/// Number of paused and stuck jobs at which no new job is assigned.
pub const MAX_KEPT_JOBS: usize = 200_000;
/// Maximum number of earlier IDs that lead to a job. These are its first ID and its latest ones.
pub const MAX_EARLIER_JOB_IDS: usize = 1000;
/// Maximum number of retained ended runs of jobs.
pub const MAX_ENDED_JOB_RUNS: usize = 50_000;
/// Maximum size of the arguments that a history keeps of a tool call, in bytes.
pub const MAX_TOOL_ARGUMENT_BYTES: usize = 4096;
/// Maximum number of windows of reads against which a tool call is checked.
pub const MAX_READ_WINDOWS: usize = 1000;
/// Maximum size of the evidence with which a step is resolved, in bytes.
pub const MAX_STEP_EVIDENCE_BYTES: usize = 1024;

/// Returns [`MAX_CACHED_OPERATIONS`], unless a test has lowered it.
#[must_use]
pub fn cached_operations() -> usize {
    if ringfence_protocol::planted::has_small_archive_cache() { 400 } else { MAX_CACHED_OPERATIONS }
}

/// Returns [`MAX_RECENT_JOBS`], unless a test has lowered it.
#[must_use]
pub fn recent_jobs() -> usize {
    if ringfence_protocol::planted::has_small_archive_cache() { 0 } else { MAX_RECENT_JOBS }
}

/// Number of attempts in a row without an applied write after which a job counts as stuck.
pub const MAX_IDLE_ATTEMPTS: u64 = 3;
/// Highest `max_attempts` of a job.
pub const MAX_FAILED_ATTEMPTS: u64 = 100;
/// Time without a worker, or without a step, after which a job that holds its write set can count as stuck.
pub const STUCK_AFTER_MS: u64 = 30_000;
/// Maximum number of a waiter's blockers, and of its roots, in a response or an audit record.
pub const MAX_LISTED_BLOCKERS: usize = 10;
/// Maximum number of approvals that a pause names.
pub const MAX_AWAITED_APPROVALS: usize = 100;
/// Maximum number of unapplied calls that are stored with a job.
pub const MAX_UNAPPLIED_CALLS: usize = 100;
/// Maximum number of an operation's further actions.
pub const MAX_FURTHER_ACTIONS: usize = 16;
/// Maximum number of further scopes that an approval covers.
pub const MAX_COVERED_SCOPES: usize = 64;
