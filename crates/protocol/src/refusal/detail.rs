//! The details of rejections that share a variant, such as all invalid fields.
use super::Refusal;
use crate::{Action, LeaseId, OperationId, Principal, Reason, ResourceId, Scope, upgrade::sentences};
use alloc::{boxed::Box, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The detail of a rejection. The peer protocol carries it as a sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Detail {
    /// A sentence for the caller, which is not stored. Use it only in checks that no gateway write can fail.
    Text(String),
    /// A value that can be stored.
    Typed(Box<Violation>),
}

/// A check that a gateway write can fail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Violation {
    /// The request needs the first feature level, and the cluster has the second.
    LevelTooLow(u32, u32),
    /// The roles that may make the request, and that of the credential.
    WrongRole(Vec<String>, String),
    /// The run is not in the gateway's tenant.
    OtherTenant,
    /// Gateway calls are frozen.
    Frozen(Reason),
    /// The operation belongs to this other principal.
    OtherOwner(OperationId, Principal),
    /// The lease is still waiting.
    NotGranted(LeaseId),
    /// A value, with its minimum and maximum.
    OutOfRange(u64, u64, u64),
    /// A number of items, with its minimum and maximum.
    WrongCount(usize, usize, usize),
    /// The command is not that of a gateway.
    MissingMarker,
    /// The action is `*`.
    WildcardAction,
    /// Policy requires a field of the command.
    MissingField,
    /// Policy requires a business key.
    MissingBusinessKey(Action, ResourceId),
    /// The request's action, its other spelling, and the name of the rule that has it.
    ActionCase(Action, Action, String),
    /// A violation of the named policy rule.
    InRule(String, Box<Self>),
    /// A limit was reached.
    Limit(Limit),
    /// The named rule forbids a write of the second scope, which is set if the request does not name it.
    Denied(String, Option<String>),
}

/// A limit. The first field is its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    /// Held or waiting leases of a run.
    LeasesPerRun(usize),
    /// Held or waiting leases.
    Leases(u64),
    /// Write set entries.
    Entries(u64),
    /// Fencing tokens.
    Fences,
    /// Waiting leases of a run.
    WaitersPerRun(usize),
    /// Waiting leases.
    Waiters(usize),
    /// Leases that wait for one scope.
    WaitersPerScope(usize, Scope),
    /// A tenant's share of the leases, and how many it has.
    LeaseShare(u64, u64),
    /// A tenant's share of the write set entries, and how many it has.
    EntryShare(u64, u64),
    /// A tenant's share of the waiting leases, and how many it has.
    WaiterShare(u64, u64),
    /// Writes of a run that have neither a key nor a delivered response.
    UndeliveredWrites(usize),
}

impl From<String> for Detail {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Detail {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<Violation> for Detail {
    fn from(violation: Violation) -> Self {
        Self::Typed(Box::new(violation))
    }
}

impl From<Detail> for String {
    fn from(detail: Detail) -> Self {
        sentences::of_detail(&detail)
    }
}

impl From<Limit> for Refusal {
    fn from(limit: Limit) -> Self {
        Self::LimitExceeded(Violation::Limit(limit).into())
    }
}
