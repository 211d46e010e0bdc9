//! Tests the checker and each model on short histories that can be verified by hand.
use crate::linear::{
    Model, Operation, Verdict, Violation, check,
    model::{
        Owner, OwnerCall, OwnerResponse, Ownership, Register, RegisterCall, RegisterResponse, Versioned,
        VersionedCall, VersionedResponse, VersionedState,
    },
};
use std::time::Duration;

fn check_history<M: Model + Default>(history: &[Operation<M::Call, M::Response>]) -> Verdict {
    check(&M::default(), history, Duration::from_secs(10))
}

fn is_linearizable<M: Model + Default>(history: &[Operation<M::Call, M::Response>]) -> bool {
    let verdict = check_history::<M>(history);
    assert_ne!(verdict, Verdict::Undecided);
    verdict == Verdict::Linearizable
}

fn write(value: u8, from: u64, to: u64) -> Operation<RegisterCall<u8>, RegisterResponse<u8>> {
    Operation::completed(RegisterCall::Write(value), from, RegisterResponse::Done, to)
}

fn read(value: u8, from: u64, to: u64) -> Operation<RegisterCall<u8>, RegisterResponse<u8>> {
    Operation::completed(RegisterCall::Read, from, RegisterResponse::Value(Some(value)), to)
}

#[test]
fn stale_read_after_acknowledged_write_is_a_violation() {
    assert!(is_linearizable::<Register<u8>>(&[write(1, 0, 1), write(2, 2, 5), read(1, 3, 4)]));
    let stale = [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)];
    let expected = Violation { unexplained: 2, explained: 2 };
    assert_eq!(check_history::<Register<u8>>(&stale), Verdict::Violated(expected));
}

#[test]
fn call_and_response_at_the_same_instant_are_concurrent() {
    assert!(is_linearizable::<Register<u8>>(&[write(1, 0, 1), write(2, 2, 3), read(1, 3, 5)]));
}

#[test]
fn unknown_write_takes_effect_at_most_once_at_any_later_time() {
    let lost = || Operation::unknown(RegisterCall::Write(9), 0);
    assert!(is_linearizable::<Register<u8>>(&[lost(), write(1, 1, 2), read(1, 3, 4)]));
    assert!(is_linearizable::<Register<u8>>(&[lost(), write(1, 1, 2), read(1, 3, 4), read(9, 5, 6)]));
    let twice = [lost(), write(1, 1, 2), read(9, 3, 4), write(1, 5, 6), read(9, 7, 8)];
    assert!(!is_linearizable::<Register<u8>>(&twice));
    let before_its_call = [write(1, 0, 1), read(9, 2, 3), Operation::unknown(RegisterCall::Write(9), 4)];
    assert!(!is_linearizable::<Register<u8>>(&before_its_call));
}

#[test]
fn exhausted_time_limit_is_undecided() {
    let stale = [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)];
    let long_ago = Duration::ZERO;
    assert_eq!(check(&Register::default(), &stale, long_ago), Verdict::Undecided);
}

#[test]
fn two_writes_expecting_the_same_version_cannot_both_succeed() {
    let write = |value, from, response, to| {
        Operation::completed(VersionedCall::Write { expected: 0, value }, from, response, to)
    };
    let written = || VersionedResponse::Written(1);
    assert!(!is_linearizable::<Versioned<u8>>(&[write(1, 0, written(), 9), write(2, 0, written(), 9)]));
    let refused = write(2, 0, VersionedResponse::Stale(Some(1)), 9);
    assert!(is_linearizable::<Versioned<u8>>(&[write(1, 0, written(), 9), refused.clone()]));
    let seen = |value| VersionedResponse::Read(VersionedState { version: 1, value: Some(value) });
    let read = |value| Operation::completed(VersionedCall::Read, 10, seen(value), 11);
    assert!(is_linearizable::<Versioned<u8>>(&[write(1, 0, written(), 9), refused.clone(), read(1)]));
    assert!(!is_linearizable::<Versioned<u8>>(&[write(1, 0, written(), 9), refused, read(2)]));
}

type OwnerOperation = Operation<OwnerCall<&'static str>, OwnerResponse<&'static str>>;

fn acquire(request: u64, run: &'static str) -> OwnerCall<&'static str> {
    OwnerCall::Acquire { request, run }
}

fn granted(request: u64, run: &'static str, fence: u64, from: u64) -> OwnerOperation {
    Operation::completed(acquire(request, run), from, OwnerResponse::Granted(fence), from + 1)
}

fn ended(request: u64, from: u64) -> OwnerOperation {
    Operation::completed(OwnerCall::End { request }, from, OwnerResponse::Ended, from + 1)
}

fn held(by: Option<(&'static str, u64)>, from: u64) -> OwnerOperation {
    let seen = by.map(|(run, fence)| Ownership { run, fence });
    Operation::completed(OwnerCall::Read, from, OwnerResponse::Held(seen), from + 1)
}

#[test]
fn owner_is_visible_from_grant_to_end() {
    let lease = || [granted(1, "a", 5, 0), ended(1, 10)];
    let with = |read| is_linearizable::<Owner<&str>>(&[lease().to_vec(), vec![read]].concat());
    assert!(with(held(Some(("a", 5)), 3)));
    assert!(with(held(None, 12)));
    assert!(!with(held(None, 3)), "a stale read from before the grant");
    assert!(!with(held(Some(("a", 5)), 12)), "a stale read from before the end");
    assert!(!with(held(Some(("a", 4)), 3)));
    assert!(!with(held(Some(("b", 5)), 3)));
}

#[test]
fn held_resource_is_granted_only_if_its_lease_may_have_ended() {
    let taken_over = vec![granted(1, "a", 5, 0), granted(2, "b", 6, 10)];
    assert!(!is_linearizable::<Owner<&str>>(&taken_over));
    let may_end =
        |at| [taken_over.clone(), vec![Operation::unknown(OwnerCall::End { request: 1 }, at)]].concat();
    assert!(is_linearizable::<Owner<&str>>(&may_end(8)));
    assert!(!is_linearizable::<Owner<&str>>(&may_end(12)), "the lease could not end before its deadline");
}

#[test]
fn fences_increase_including_those_observed_only_by_reads() {
    let second = |fence| {
        is_linearizable::<Owner<&str>>(&[granted(1, "a", 5, 0), ended(1, 2), granted(2, "b", fence, 4)])
    };
    assert!(second(6));
    assert!(!second(5));
    let lost = Operation::unknown(acquire(1, "a"), 0);
    let after_read = |fence| {
        let history = [lost.clone(), held(Some(("a", 7)), 2), ended(1, 4), granted(2, "b", fence, 6)];
        is_linearizable::<Owner<&str>>(&history)
    };
    assert!(after_read(8));
    assert!(!after_read(6));
}
