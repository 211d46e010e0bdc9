//! Feature levels, which keep replicas deterministic during rolling upgrades.
//!
//! Replicas would diverge if two builds applied an entry differently. Each request therefore has a minimum
//! level and is rejected below it. The leader raises the level once every member supports it. After that, an
//! older build fails with an error instead of participating.
use crate::{
    command::{Request, RequestKind},
    outcome::{Refusal, Success},
    state::{State, empty_reply},
};
use alloc::format;
use ringfence_protocol::planted;

/// The highest level that this build implements.
const MAX_SUPPORTED: u32 = AUTHORITY;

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

/// Peer protocol 10, state extension fields and [`Request::SkipFences`].
pub const RECOVERY: u32 = 4;

/// Approval withdrawals, `statement: at_start`, `allow` lists for operations, and stricter policy and key checks.
pub const AUTHORITY: u32 = 5;

impl Request {
    /// Returns the minimum feature level for this request.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Compare => COMPARE,
            Self::DeniedApproval(..) => AUTHORITY,
            Self::SkipFences => RECOVERY,
            Self::Retain(_) => OPERATIONS,
            Self::JournalHead(_) => JOURNAL,
            Self::Client(client) => client.operation.level(),
            Self::Tick
            | Self::Genesis(_)
            | Self::Attend(_)
            | Self::Absent(_)
            | Self::Denied(_)
            | Self::AdmitNode(_)
            | Self::RetireNode(_)
            | Self::RaiseLevel(_) => 0,
        }
    }
}

impl RequestKind {
    /// Returns the minimum feature level for this request. It must not be proposed below that level, because
    /// older builds cannot decode it.
    #[must_use]
    pub fn level(&self) -> u32 {
        if let Self::Intent(intent) = self {
            intent.level()
        } else if matches!(self, Self::Receipt(_)) {
            JOURNAL
        } else {
            0
        }
    }
}

impl State {
    /// Returns the active feature level. This build must stop if it exceeds [`supported`].
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Raises the feature level. It never decreases.
    pub(crate) fn raise_level(&mut self, level: u32) -> Success {
        self.level = self.level.max(level);
        empty_reply()
    }

    pub(crate) fn expect_level(&self, request: &Request) -> Result<(), Refusal> {
        let needed = request.level();
        if needed <= self.level {
            return Ok(());
        }
        Err(Refusal::InvalidTransition(format!(
            "this request requires feature level {needed}, but the cluster is at level {}; upgrade \
             all members and check `cluster.max_feature_level`",
            self.level
        )))
    }
}
