//! Conversion of state machine output to the model's types.
use crate::model::{Beats, Emitted, End, Found, Got, Left, Mode, No, Over};
use ringfence_core::{Event, OperationRefusal, OperationReply, Refusal, Renewed, Reply, WaitEnd};
use ringfence_protocol::{
    LeaseId, OperationState,
    api::{Cancellation, LeaseState, RunState},
    problem::EndReason,
};

pub(super) fn refusal(refusal: &Refusal) -> No {
    match refusal {
        Refusal::Unauthenticated => No::Unauthenticated,
        Refusal::CredentialRevoked => No::Revoked,
        Refusal::CredentialExpired => No::CredentialExpired,
        Refusal::RunEnded(_) => No::RunEnded,
        Refusal::Forbidden(_) => No::Forbidden,
        Refusal::NotFound(_) => No::NotFound,
        Refusal::OutsideAllowance(_) => No::Outside,
        Refusal::AlreadyHeld { .. } => No::AlreadyHeld,
        Refusal::AlreadyWaiting { .. } => No::AlreadyWaiting,
        Refusal::Conflict { .. } | Refusal::Abandoned { .. } => No::Conflict,
        Refusal::Deadlock(_) => No::Deadlock,
        Refusal::Canceled => No::Canceled,
        Refusal::LeaseEnded { .. } => No::LeaseEnded,
        Refusal::FingerprintConflict => No::Fingerprint,
        Refusal::StaleFence { .. } => No::StaleFence,
        Refusal::InvalidTransition(_) => No::Transition,
        Refusal::OutOfScope(_) => No::OutOfScope,
        Refusal::ActionNotPermitted { .. } => No::NotPermitted,
        Refusal::Operation(refusal) => operation_refusal(refusal),
        Refusal::NotReady
        | Refusal::AlreadyBegun
        | Refusal::InvalidField { .. }
        | Refusal::ScopeTooBroad(_)
        | Refusal::Job(..)
        | Refusal::IdTaken
        | Refusal::Denied(_)
        | Refusal::Frozen(_)
        | Refusal::PoolHeld { .. }
        | Refusal::LimitExceeded(_)
        | Refusal::RequestRecordsFull => panic!("nothing in a history is refused as {refusal:?}"),
    }
}

fn operation_refusal(refusal: &OperationRefusal) -> No {
    match refusal {
        OperationRefusal::OtherMeaning { .. } => No::Fingerprint,
        OperationRefusal::InProgress { .. } => No::InProgress,
        OperationRefusal::OutcomeUnknown(_) => No::Unknown,
        OperationRefusal::KeyMissing
        | OperationRefusal::KeyRetired
        | OperationRefusal::Full
        | OperationRefusal::LookupOutdated
        | OperationRefusal::Write(_)
        | OperationRefusal::StaleVersion(_)
        | OperationRefusal::VersionRequired(_)
        | OperationRefusal::NotAdmitted(_)
        | OperationRefusal::Rule(..)
        | OperationRefusal::MutableReference { .. }
        | OperationRefusal::InexactNumber { .. }
        | OperationRefusal::LeaseForbidden(_)
        | OperationRefusal::ScopeUnknown(_)
        | OperationRefusal::TooBroad { .. }
        | OperationRefusal::StalePolicies { .. }
        | OperationRefusal::NameRetired { .. }
        | OperationRefusal::OtherOwner(_)
        | OperationRefusal::Approval(_) => panic!("nothing in a history is refused as {refusal:?}"),
    }
}

pub(super) fn operation(reply: &Reply) -> (u128, OperationState) {
    let Reply::Operation(reply) = reply else { panic!("{reply:?}") };
    let OperationReply::Operation(operation) = reply.as_ref() else { panic!("{reply:?}") };
    (operation.id.bits(), operation.state)
}

pub(super) const fn mode(number: usize) -> (Mode, ringfence_protocol::Mode) {
    match number {
        0 => (Mode::Exclusive, ringfence_protocol::Mode::Exclusive),
        1 => (Mode::Shared, ringfence_protocol::Mode::Shared),
        _ => (Mode::Optimistic, ringfence_protocol::Mode::Optimistic),
    }
}

pub(super) fn reason(reason: EndReason) -> End {
    let known = [
        (EndReason::Released, End::Released),
        (EndReason::Expired, End::Expired),
        (EndReason::Revoked, End::Revoked),
        (EndReason::Stalled, End::Stalled),
        (EndReason::MaxHold, End::MaxHold),
        (EndReason::RunEnded, End::RunEnded),
        (EndReason::BreakGlass, End::BreakGlass),
    ];
    let found = known.into_iter().find(|(theirs, _)| *theirs == reason);
    found.unwrap_or_else(|| panic!("no history ends a lease as {reason}")).1
}

pub(super) fn over(state: RunState) -> Option<Over> {
    match state {
        RunState::Active => None,
        RunState::Ended => Some(Over::Ended),
        RunState::Revoked => Some(Over::Revoked),
        RunState::Expired => Some(Over::Expired),
    }
}

pub(super) fn got(reply: &Reply, replayed: bool) -> Got {
    let lease = crate::world::lease_of(reply.clone());
    let id = lease.id.bits();
    let fence = lease.fence.map(|fence| fence.get());
    assert_eq!(matches!(reply, Reply::Waiting(_)), lease.state == LeaseState::Waiting);
    if lease.state == LeaseState::Waiting {
        assert_eq!(fence, None, "a waiter has no fence");
        return Got::Waits(id, lease.queue_position.unwrap(), lease.expires_in_ms, replayed);
    }
    if lease.state == LeaseState::Held {
        // The holder adds `waited_ms` to its send time, so it must exclude time waited before this request.
        assert_eq!(lease.waited_ms, 0, "an answer at once has waited for nothing");
        return Got::Held(id, fence.unwrap(), lease.expires_in_ms, replayed);
    }
    assert_eq!((lease.state, lease.expires_in_ms), (LeaseState::Ended, 0));
    Got::Over(id, fence)
}

fn kept((id, kept): &(LeaseId, Renewed)) -> (u128, u64, u64) {
    (id.bits(), kept.fence.get(), kept.expires_in_ms)
}

pub(super) fn renewals(reply: &Reply) -> Vec<Result<(u128, u64, u64), No>> {
    let Reply::Renewals(each) = reply else { panic!("{reply:?}") };
    each.iter()
        .map(|(id, renewed)| renewed.as_ref().map(|renewed| kept(&(*id, *renewed))).map_err(refusal))
        .collect()
}

pub(super) fn beats(reply: &Reply) -> Beats {
    let Reply::Beats(beats) = reply else { panic!("{reply:?}") };
    Beats {
        renewed: beats.renewed.iter().map(kept).collect(),
        stalling: beats.stalling.iter().map(kept).collect(),
        ended: beats.ended.iter().map(|(id, why)| (id.bits(), why.map(reason))).collect(),
    }
}

pub(super) fn found(reply: &Reply) -> Found {
    let Reply::Cancelled(what, lease) = reply else { panic!("{reply:?}") };
    match (what, lease.map(LeaseId::bits)) {
        (Cancellation::Prevented, None) => Found::Nothing,
        (Cancellation::LeftQueue, Some(lease)) => Found::Waiting(lease),
        (Cancellation::Released, Some(lease)) => Found::Held(lease),
        (Cancellation::Over, Some(lease)) => Found::Over(lease),
        other => panic!("{other:?}"),
    }
}

/// Converts an event to the model's type.
pub(super) fn emitted(event: &Event) -> Emitted {
    match event {
        Event::Granted { lease, fence, .. } => Emitted::Granted(lease.bits(), fence.get()),
        Event::Queued { lease, .. } => Emitted::Queued(lease.bits()),
        Event::LeftQueue { lease, why, .. } => Emitted::Left(lease.bits(), left(*why)),
        Event::Ended { lease, fence, reason: why, end_fence, .. } => {
            Emitted::Ended(lease.bits(), fence.get(), reason(*why), end_fence.map(|fence| fence.get()))
        }
        Event::RunOver { run, state, .. } => Emitted::RunOver(run.bits(), over(*state).unwrap()),
        Event::Operation { operation, to, .. } => Emitted::Work(operation.bits(), *to),
        Event::Job { .. } => panic!("a history has no jobs"),
        Event::Approval { .. } | Event::Withdrawn { .. } | Event::PoliciesChanged { .. } => {
            panic!("nothing in a history is approved")
        }
    }
}

const fn left(why: WaitEnd) -> Left {
    match why {
        WaitEnd::TimedOut => Left::TimedOut,
        WaitEnd::Canceled => Left::Canceled,
        WaitEnd::Abandoned => Left::Abandoned,
        WaitEnd::RunEnded => Left::RunEnded,
        WaitEnd::Forbidden | WaitEnd::Deadlock => panic!("a history is below the level that rejects waiters"),
    }
}
