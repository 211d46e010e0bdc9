//! Injected bugs, which prove that the test harness detects violated guarantees.
//!
//! The environment variable [`VARIABLE`] selects one bug at process start. Releases are built without the
//! `planted` feature, so [`has`] is constant `false` and the bugs are compiled out.
use alloc::string::String;
use core::{
    fmt,
    sync::atomic::{AtomicU8, Ordering},
};

/// Environment variable that selects the bug to inject.
pub const VARIABLE: &str = "RINGFENCE_PLANTED";

/// Environment variable with the number of extra feature levels to advertise, to simulate an upgrade to a
/// later build.
pub const LEVELS_AHEAD: &str = "RINGFENCE_LEVELS_AHEAD";

static INJECTED: AtomicU8 = AtomicU8::new(0);

/// An injectable bug that violates one guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// Entries are acknowledged before they are synced to disk.
    AckBeforeFsync = 1,
    /// The next fence is derived from held leases instead of the counter.
    FenceFromRows,
    /// Log time follows the leader's wall clock.
    ExpiryByWallClock,
    /// Nodes serve reads from local state without confirming it with the leader.
    UnconfirmedReads,
    /// A new leader loses all earlier `Idempotency-Key` records.
    ForgottenRequestRecords,
    /// The wait queue is served in LIFO order.
    QueueOvertaking,
    /// Loading a snapshot loses the fence counter. Replicas diverge, which `raft.compare_every_ms` detects.
    SnapshotForgetsCounter,
    /// A target checks only the high-water marks of the written scope.
    GuardChecksWrittenScopeOnly,
    /// A target on SQLite checks and raises high-water marks outside the write's transaction.
    FencesOutsideTransaction,
    /// A running operation can be started again.
    SecondExecutor,
    /// Each attempt at a job starts with an empty history.
    TakeoverForgetsHistory,
    /// The first member of a pool is chosen although it is held.
    PoolMemberTwice,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Self; 12] = [
        Self::AckBeforeFsync,
        Self::FenceFromRows,
        Self::ExpiryByWallClock,
        Self::UnconfirmedReads,
        Self::ForgottenRequestRecords,
        Self::QueueOvertaking,
        Self::SnapshotForgetsCounter,
        Self::GuardChecksWrittenScopeOnly,
        Self::FencesOutsideTransaction,
        Self::SecondExecutor,
        Self::TakeoverForgetsHistory,
        Self::PoolMemberTwice,
    ];

    /// Returns the value of [`VARIABLE`] that selects this bug.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AckBeforeFsync => "ack-before-fsync",
            Self::FenceFromRows => "fence-from-rows",
            Self::ExpiryByWallClock => "expiry-by-wall-clock",
            Self::UnconfirmedReads => "unconfirmed-reads",
            Self::ForgottenRequestRecords => "forgotten-request-records",
            Self::QueueOvertaking => "queue-overtaking",
            Self::SnapshotForgetsCounter => "snapshot-forgets-counter",
            Self::GuardChecksWrittenScopeOnly => "guard-checks-written-scope-only",
            Self::FencesOutsideTransaction => "fences-outside-transaction",
            Self::SecondExecutor => "second-executor",
            Self::TakeoverForgetsHistory => "takeover-forgets-history",
            Self::PoolMemberTwice => "pool-member-twice",
        }
    }
}

/// Returns whether the bug is injected in this process.
#[must_use]
pub fn has(bug: Bug) -> bool {
    cfg!(feature = "planted") && INJECTED.load(Ordering::Relaxed) == bug as u8
}

/// An injectable bug in the cluster's handling of transparent gateway writes. The exhaustive check must find each.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum WriteBug {
    /// A response counts as delivered as soon as its outcome is reported.
    DeliveredOnReport = 128,
    /// A repeatable write is resent after it has settled and another write has followed.
    ResendAfterLaterWrite,
    /// A successful resend ends the hold, although the earlier send may still land.
    NoHoldAfterResend,
    /// The settling time starts when the lease ends, although the gateway may still be sending.
    SettleWhileSending,
    /// A queued write is not checked for a stale read when it starts.
    StaleCheckOnArrivalOnly,
    /// A write that settles does not make earlier reads stale.
    SettlingIsNoChange,
    /// A run that lost its lease gets an automatic one.
    LeaseAfterLoss,
    /// The validator that the gateway reads at the upstream is not compared with the basis.
    IgnoreOutsideChange,
}

/// Returns whether the bug is injected in this process.
#[doc(hidden)]
#[must_use]
pub fn has_write_bug(bug: WriteBug) -> bool {
    cfg!(feature = "planted") && INJECTED.load(Ordering::Relaxed) == bug as u8
}

/// Injects the bug into this process, in place of any other.
#[doc(hidden)]
#[cfg(feature = "planted")]
pub fn plant_write_bug(bug: Option<WriteBug>) {
    INJECTED.store(bug.map_or(0, |bug| bug as u8), Ordering::Relaxed);
}

/// Returns 0, because release builds ignore [`LEVELS_AHEAD`].
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn levels_ahead() -> u32 {
    0
}

/// Returns the value of [`LEVELS_AHEAD`].
#[cfg(feature = "planted")]
#[must_use]
pub fn levels_ahead() -> u32 {
    extern crate std;
    static AHEAD: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    let read = || {
        std::env::var(LEVELS_AHEAD)
            .map_or(0, |text| text.parse().expect("RINGFENCE_LEVELS_AHEAD must be a non-negative integer"))
    };
    *AHEAD.get_or_init(read)
}

/// Returns `false`, because release builds ignore `RINGFENCE_SMALL_ARCHIVE_CACHE`.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn has_small_archive_cache() -> bool {
    false
}

/// Whether `RINGFENCE_SMALL_ARCHIVE_CACHE` is set, with which a test reaches the archive on disk after few operations.
#[cfg(feature = "planted")]
#[must_use]
pub fn has_small_archive_cache() -> bool {
    extern crate std;
    static IS_SMALL: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *IS_SMALL.get_or_init(|| std::env::var_os("RINGFENCE_SMALL_ARCHIVE_CACHE").is_some())
}

/// Error for an unknown bug name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownBug(pub String);

impl fmt::Display for UnknownBug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VARIABLE} is `{}`; expected one of:", self.0)?;
        Bug::ALL.into_iter().try_for_each(|bug| write!(f, " {}", bug.name()))
    }
}

impl core::error::Error for UnknownBug {}

/// Injects the bug into this process.
#[cfg(feature = "planted")]
pub fn plant(bug: Bug) {
    INJECTED.store(bug as u8, Ordering::Relaxed);
}

/// Injects the bug named by [`VARIABLE`], if it is set.
///
/// # Errors
/// [`UnknownBug`] if the name is not recognized. The process must not continue without the requested bug.
#[cfg(feature = "planted")]
pub fn plant_from_environment() -> Result<Option<Bug>, UnknownBug> {
    extern crate std;
    let Some(name) = std::env::var_os(VARIABLE) else { return Ok(None) };
    let bug = Bug::ALL.into_iter().find(|bug| name == bug.name());
    let bug = bug.ok_or_else(|| UnknownBug(name.to_string_lossy().into_owned()))?;
    plant(bug);
    Ok(Some(bug))
}
