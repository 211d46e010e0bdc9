//! What is bounded, and by how much.

/// The shortest and the longest life of a lease without a renewal.
pub const TTL_MS: core::ops::RangeInclusive<u64> = 1000..=3_600_000;
/// The shortest and the longest life of a run: at most 30 days.
pub const LIFETIME_MS: core::ops::RangeInclusive<u64> = 1000..=2_592_000_000;
/// The least segments of the resource id in a scope.
pub const MIN_SEGMENTS: usize = 2;
/// The most scopes in a run's `allow`.
pub const MAX_ALLOW: usize = 256;
/// The most live leases of one run.
pub const LEASES_PER_RUN: usize = 10_000;
/// About the most entries in the write sets of the leases that a run is read with.
pub const ENTRIES_OF_RUN: usize = 10_000;
/// The most live leases of all.
pub const LIVE_LEASES: u64 = 2_000_000;
/// The most entries in the write sets of all leases that are held or wait: leases have up to 256 entries of up to half a KiB each.
pub const LIVE_ENTRIES: u64 = 4_000_000;
/// The longest wait in the queue.
pub const WAIT_MS: u64 = 300_000;
/// The shortest and the longest hold, where one is named: the longest life of a run.
pub const MAX_HOLD_MS: core::ops::RangeInclusive<u64> = 1000..=2_592_000_000;
/// The shortest and the longest time without progress.
pub const STALL_MS: core::ops::RangeInclusive<u64> = 1000..=3_600_000;
/// The longest lock delay: so long can a faulty client keep a scope from others after its lease is over.
pub const LOCK_DELAY_MS: u64 = 60_000;
/// How long, beyond the grace, a waiter stays that no node says anybody waits for: twice the time between two sayings.
pub const ATTEND_SLACK_MS: u64 = 500;
/// The most waiters of one run.
pub const WAITERS_PER_RUN: usize = 256;
/// The most waiters for one scope.
pub const WAITERS_PER_SCOPE: usize = 1024;
/// The most waiters of all.
pub const WAITERS: usize = 100_000;
/// The most waits that came to nothing that are remembered; of more, those that ended first are forgotten early.
pub const ENDED_WAITS: usize = 100_000;
/// The most renewals in one command.
pub const RENEWALS: usize = ringfence_protocol::body::MAX_RENEWALS;
/// The most ended leases that one heartbeat is told of.
pub const ENDED_IN_HEARTBEAT: usize = 1000;
/// How long the run lives that is made for an emergency.
pub const EMERGENCY_RUN_MS: u64 = 3_600_000;
/// The most active runs of a tenant.
pub const RUNS_PER_TENANT: u64 = 100_000;
/// The most tokens of a tenant.
pub const TOKENS_PER_TENANT: usize = 1000;
/// The most request records; at the bound new keys are refused until old ones are forgotten.
///
/// That of a lease stays for ten minutes after its end, and one tenant may have three quarters: so this is 7,500 leases a second for good.
pub const REQUEST_RECORDS: usize = 6_000_000;
/// How long ended leases, and the keys that they were asked for with, are remembered.
pub const REMEMBER_LEASE_MS: u64 = 600_000;
/// For how long a grant may be taken beyond its end, by clocks that differ.
pub const GRANT_SLACK_MS: u64 = 60_000;
/// How long ended runs, revoked tokens and other keys are remembered.
pub const REMEMBER_MS: u64 = 86_400_000;
/// The most ended leases that are remembered; of more, clean releases are forgotten early, those that ended first.
pub const ENDED_LEASES: usize = 250_000;
/// The most entries of write sets of ended leases, and as many of ended waits, that are remembered; of more, likewise.
pub const ENDED_ENTRIES: u64 = 500_000;
/// The most ended runs that are remembered.
pub const ENDED_RUNS: usize = 250_000;
/// The most numbers of removed nodes that are kept; of no more can a node be removed.
pub const RETIRED_NODES: usize = 10_000;
/// The most operations in memory, which are those that aren't over and the last that are. At the bound new ones are refused.
pub const OPERATIONS: usize = 1_000_000;
/// About the most bytes that they and their approvals take; likewise.
pub const OPERATION_BYTES: u64 = 512 << 20;
/// How many of those that are over stay in memory, the last ones; fewer where the others take half of the bytes.
pub const RECENT_OPERATIONS: usize = 1000;
/// The most operations of which the details are in the archive; at the bound new ones are refused until old ones are forgotten.
pub const ARCHIVED_OPERATIONS: usize = 2_000_000;
/// For how many days operations may be kept once they are over. One that is not over is never forgotten. Not less than a day, for
/// which approvals that were called off are remembered: they would outlive what they are about.
pub const RETENTION_DAYS: core::ops::RangeInclusive<u16> = 1..=365;
/// For how many days a retention class may keep audit records: ten years.
pub const CLASS_DAYS: core::ops::RangeInclusive<u64> = 1..=3660;
/// The most retention classes of a tenant.
pub const MAX_CLASSES: usize = 32;
/// How long the keys of forgotten operations are remembered, so that nothing runs again under them: 90 days.
pub const REMEMBER_RETIRED_MS: u64 = 90 * REMEMBER_MS;
/// The most such keys; of more, the oldest are forgotten early.
pub const RETIRED_KEYS: usize = 1_000_000;
/// The most approvals that are remembered; at the bound new ones are refused.
pub const APPROVALS: usize = 1_000_000;
/// How long an approval waits for a decision: 10 minutes.
pub const PENDING_APPROVAL_MS: u64 = 600_000;
/// For how short and how long an approval may be given: at most a day.
pub const APPROVAL_MS: core::ops::RangeInclusive<u64> = 1000..=REMEMBER_MS;
/// How long a policy may let an approval wait for a decision.
pub const APPROVE_WITHIN_MS: core::ops::RangeInclusive<u64> = 1000..=7 * REMEMBER_MS;
/// The most operations that a run is allowed beforehand at once.
pub const ALLOWED_OPERATIONS: u64 = 1000;
/// The most leases, waits, runs, keys and operations that one entry ends or forgets because their time has come; the next entries go on with the rest. An entry that
/// ended a hundred thousand would keep the next heartbeat waiting, and cost its leader the leadership.
pub const DUE_IN_ENTRY: usize = 2000;
/// The fences that are kept back for ends: no grant takes one of them.
pub const RESERVED_FENCES: u64 = 1 << 32;
