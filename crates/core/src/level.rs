//! The feature level: which rules a cluster's state goes by.
//!
//! Two builds that apply one entry differently would split the state. So what is new waits: a request has the level at which it
//! came, and is refused below it; the leader raises the level once every member's build knows the next one. From then on
//! an older build can't take part, and says so rather than guessing.
use crate::{
    command::{Operation, Request},
    outcome::{Done, Refusal},
    state::{State, nothing},
};
use alloc::format;
use ringfence_protocol::planted;

/// The highest level whose rules this build knows.
const KNOWN: u32 = AUTHORITY;

/// The highest level whose rules this build knows, or claims to know: see [`planted::levels_ahead`].
#[must_use]
pub fn supported() -> u32 {
    KNOWN + planted::levels_ahead()
}

/// From here on replicas compare their states.
pub const COMPARE: u32 = 1;
/// From here on there are operations, approvals and policies.
pub const INTENTS: u32 = 2;
/// Signed audit tree heads and receipts. The level of release 0.1.0.
pub const JOURNAL: u32 = 3;

/// Peer protocol 10, state extension fields and [`Request::SkipFences`].
pub const RECOVERY: u32 = 4;

/// Approval withdrawals, `statement: at_start`, `allow` lists for operations, and stricter policy and key checks.
pub const AUTHORITY: u32 = 5;

impl Request {
    /// The level from which on it is taken.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Compare => COMPARE,
            Self::DeniedApproval(..) => AUTHORITY,
            Self::SkipFences => RECOVERY,
            Self::Retain(_) => INTENTS,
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

impl Operation {
    /// The level from which on it is taken. Older builds can't even read what is above: it must not be proposed before.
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
    /// The level that this state goes by. Above [`supported`] this build must not go on.
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// The level never falls.
    pub(crate) fn raise_level(&mut self, level: u32) -> Done {
        self.level = self.level.max(level);
        nothing()
    }

    pub(crate) fn expect_level(&self, request: &Request) -> Result<(), Refusal> {
        let needed = request.level();
        if needed <= self.level {
            return Ok(());
        }
        Err(Refusal::InvalidTransition(format!(
            "this needs feature level {needed}, and not all members know more than {}",
            self.level
        )))
    }
}
