//! The encoding of a [`Reply`], which the leader returns to the node that has forwarded the request.
//!
//! On the wire, a lease with required approvals is a variant of the replies about operations.
use crate::outcome::{
    GrantedLease, HeartbeatResult, Refusal, Renewed, Reply, Success, WaitingLease,
    operation::{Archived, OperationReply},
};
use alloc::{borrow::Cow, boxed::Box, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Action, LeaseId,
    api::{Approval, Cancellation, HistoryUpdate, Operation, Policies, Run, Token},
    gateway::GatewayStatus,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
#[serde(rename = "Reply")]
#[expect(clippy::large_enum_variant, reason = "a value exists only while one reply is encoded or decoded")]
enum WireReply<'a> {
    Nothing,
    Run(Cow<'a, Run>),
    Lease(Cow<'a, GrantedLease>),
    Waiting(Cow<'a, WaitingLease>),
    Renewals(Cow<'a, [(LeaseId, Result<Renewed, Refusal>)]>),
    Beats(Cow<'a, HeartbeatResult>),
    Cancelled(Cancellation, Option<LeaseId>),
    Token(Cow<'a, Token>),
    Operation(WireOperationReply<'a>),
    Gateway(Cow<'a, GatewayStatus>),
    Each(Cow<'a, [Result<Success, Refusal>]>),
    History(Cow<'a, HistoryUpdate>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "OperationReply")]
enum WireOperationReply<'a> {
    Operation(Cow<'a, Operation>),
    Archived(Archived),
    Approval(Cow<'a, Approval>),
    Policies(u64, Arc<Policies>),
    Lease(Cow<'a, GrantedLease>, Cow<'a, [Vec<Action>]>),
}

impl Serialize for Reply {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use Cow::Borrowed;

        let wire = match self {
            Self::Nothing => WireReply::Nothing,
            Self::Run(run) => WireReply::Run(Borrowed(run)),
            Self::Lease(granted) if granted.required_approvals.is_empty() => {
                WireReply::Lease(Borrowed(granted))
            }
            Self::Lease(granted) => WireReply::Operation(WireOperationReply::Lease(
                Borrowed(granted),
                Borrowed(&granted.required_approvals),
            )),
            Self::Waiting(waiting) => WireReply::Waiting(Borrowed(waiting)),
            Self::Renewals(results) => WireReply::Renewals(Borrowed(results)),
            Self::Beats(result) => WireReply::Beats(Borrowed(result)),
            Self::Cancelled(outcome, lease) => WireReply::Cancelled(*outcome, *lease),
            Self::Token(token) => WireReply::Token(Borrowed(token)),
            Self::Operation(reply) => WireReply::Operation(match &**reply {
                OperationReply::Operation(operation) => WireOperationReply::Operation(Borrowed(operation)),
                OperationReply::Archived(archived) => WireOperationReply::Archived(*archived),
                OperationReply::Approval(approval) => WireOperationReply::Approval(Borrowed(approval)),
                OperationReply::Policies(version, policies) => {
                    WireOperationReply::Policies(*version, Arc::clone(policies))
                }
            }),
            Self::Gateway(status) => WireReply::Gateway(Borrowed(status)),
            Self::Each(results) => WireReply::Each(Borrowed(results)),
            Self::History(update) => WireReply::History(Borrowed(update)),
        };
        wire.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Reply {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match WireReply::deserialize(deserializer)? {
            WireReply::Nothing => Self::Nothing,
            WireReply::Run(run) => Self::Run(boxed(run)),
            WireReply::Lease(granted) => Self::Lease(boxed(granted)),
            WireReply::Waiting(waiting) => Self::Waiting(boxed(waiting)),
            WireReply::Renewals(results) => Self::Renewals(results.into_owned()),
            WireReply::Beats(result) => Self::Beats(boxed(result)),
            WireReply::Cancelled(outcome, lease) => Self::Cancelled(outcome, lease),
            WireReply::Token(token) => Self::Token(boxed(token)),
            WireReply::Operation(reply) => reply.into_reply(),
            WireReply::Gateway(status) => Self::Gateway(boxed(status)),
            WireReply::Each(results) => Self::Each(results.into_owned()),
            WireReply::History(update) => Self::History(boxed(update)),
        })
    }
}

impl WireOperationReply<'_> {
    fn into_reply(self) -> Reply {
        let reply = match self {
            Self::Operation(operation) => OperationReply::Operation(operation.into_owned()),
            Self::Archived(archived) => OperationReply::Archived(archived),
            Self::Approval(approval) => OperationReply::Approval(approval.into_owned()),
            Self::Policies(version, policies) => OperationReply::Policies(version, policies),
            Self::Lease(granted, required_approvals) => {
                let required_approvals = required_approvals.into_owned();
                return Reply::Lease(Box::new(GrantedLease { required_approvals, ..granted.into_owned() }));
            }
        };
        Reply::Operation(Box::new(reply))
    }
}

fn boxed<T: Clone>(value: Cow<'_, T>) -> Box<T> {
    Box::new(value.into_owned())
}
