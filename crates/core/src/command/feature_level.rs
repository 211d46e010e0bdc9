//! The feature level that each request requires.
use super::{Request, RequestKind};
use crate::level::{ARCHIVE, AUTHORITY, COMPARE, CONSOLE, JOURNAL, OPERATIONS, RECOVERY};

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
            Self::ClientWithLookup(client, _) => client.operation.level().max(ARCHIVE),
            Self::ExpireArchived(_) => ARCHIVE,
            Self::AdvanceWebhook(..) => CONSOLE,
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
        } else if matches!(self, Self::Gateway(_)) {
            crate::level::GATEWAY
        } else if matches!(self, Self::Receipt(_)) {
            JOURNAL
        } else if matches!(self, Self::Session(_)) {
            CONSOLE
        } else {
            0
        }
    }
}
