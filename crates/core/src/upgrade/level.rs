//! Feature levels, which keep replicas deterministic during rolling upgrades.
//!
//! Replicas would diverge if two builds applied an entry differently. Each request therefore has a minimum
//! level and is rejected below it. The leader raises the level once every member supports it. After that, an
//! older build fails with an error instead of participating.
use ringfence_protocol::planted;

/// The highest level that this build implements.
const MAX_SUPPORTED: u32 = SAFEGUARDS;

/// The lowest level at which a node serves requests. Below it, a node replays its log and takes part in Raft.
pub const MIN_SERVED: u32 = QUEUE;

/// Returns the highest level that this build advertises. Tests can raise it with [`planted::levels_ahead`].
#[must_use]
pub fn supported() -> u32 {
    MAX_SUPPORTED + planted::levels_ahead()
}

/// State comparison between replicas.
pub const COMPARE: u32 = 1;
/// Operations, approvals and policies.
pub const OPERATIONS: u32 = 2;
/// Signed audit tree heads and receipts. The level of release 0.1.0.
pub const JOURNAL: u32 = 3;

/// Peer protocol 10, state extension fields and [`crate::Request::SkipFences`].
pub const RECOVERY: u32 = 4;

/// Approval withdrawals, `statement: at_start`, `allow` lists for operations, and stricter policy and key checks.
pub const AUTHORITY: u32 = 5;

/// Gateway tokens and operations, the emergency freeze, and admission of runs.
pub const GATEWAY: u32 = 6;

/// Archived operations that are only on disk, retention as a policy setting, and direct operations that wait for
/// gateway writes.
pub const ARCHIVE: u32 = 7;

/// Sessions, webhook cursors, the health query and grant reports between peers, and recognition of a retried freeze.
/// The level of release 0.1.1.
pub const CONSOLE: u32 = 8;

/// A wait queue that a former holder cannot bypass, further keys of gateway operations, more of their responses,
/// the recovery of direct operations, the gateway's transparent mode, gateway writes that are claimed and started in one
/// entry, merged renewals, generations of lease keys, and compressed journal segments. The level of release 0.1.2.
pub const FIDELITY: u32 = 9;

/// Typed causes instead of sentences in operations and audit records, the check for lost updates that inspects objects,
/// shared runs, and subtrees of one segment in an `allow` list. The level of release 0.1.3.
pub const CAUSES: u32 = 10;

/// Jobs with their histories, the attempts of every job, the owners of commits, and the objects that a
/// run has created or copied. The level of release 0.1.4.
pub const HISTORY: u32 = 11;

/// Archived, paused and resolved jobs, the bases and pins of a job, tool calls, and writes that a running step adopts.
/// The level of release 0.1.5.
pub const JOBS: u32 = 12;

/// One budget and one identity for all IDs of a job, paused and stuck jobs that outlast the retention, private
/// scopes, approvals of a job's guarded writes, and optimistic leases on a collection. The level of release 0.1.6.
pub const JOB_IDENTITY: u32 = 13;

/// Jobs that are ready after an approval, keep their options, count their attempts without a write, and continue an
/// operation whose approval expired. Operations with further actions and covered scopes. The level of release 0.1.7.
pub const CONTINUATION: u32 = 14;

/// The read positions that a gateway keeps for a run, the reason in a request that replaces an approved one, a guard's
/// summaries and demands, and a job's unapplied calls. The level of release 0.1.8.
pub const POSITIONS: u32 = 15;

/// Waits of up to 30 days, presence reports that name only changes, pools, the extension of runs, and a job's lifetime
/// that starts with its reservation. The level of release 0.1.9.
pub const QUEUE: u32 = 16;

/// A limit on the work of each entry, the collection of grants from the queue, and exact deadlocks of pools. The
/// level of release 0.2.0.
pub const HANDOFF: u32 = 17;

/// Freezes that name their principal and time, parallel commands that share their reads and budgets, the repeated reads
/// of MCP tools, and the read that a write needs after a listing. The level of release 0.3.0.
pub const SAFEGUARDS: u32 = 18;
