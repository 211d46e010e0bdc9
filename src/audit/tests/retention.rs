//! Tests that retention classes hold segments beyond the node's minimum retention, up to its maximum.
use super::{
    AppliedEntry, Journal, JournalConfig, JournalRetention, applied, entry, files, key, put_head, record,
    snapshots, view, wait,
};
use ringfence_core::{Actor, ClientRequest, Command, OperationRequest, Request, RequestKind, State, level};
use ringfence_protocol::{Role, Timestamp, TokenId};
use serde_json::json;
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);

/// Returns the second entry, for a tenant that retains all records for 30 days.
fn kept_for_a_month() -> AppliedEntry {
    let (mut state, id) = (State::new(), TokenId::from_bits(1));
    let ask = |actor, operation| {
        Request::Client(ClientRequest { actor, key: None, operation, request_id: None, lookup: None })
    };
    let (tenant, name) = ("default".parse().ok(), "root".parse().unwrap());
    let policies = serde_json::from_value(json!({"retention_days": {"default": 30}})).unwrap();
    for request in [
        entry(1).command.unwrap().into_command().unwrap().request,
        Request::RaiseLevel(level::supported()),
        ask(
            Actor::Operator,
            RequestKind::CreateToken { id, tenant, role: Role::Admin.into(), name, secret_hash: [1; 32] },
        ),
        ask(
            Actor::Token(id),
            RequestKind::Operation(Box::new(OperationRequest::PutPolicies { expected: 0, policies })),
        ),
    ] {
        state.apply(Command { log_ms: 0, wall: Timestamp::default(), request }).reply.unwrap();
    }
    AppliedEntry { who: state.identify(&Actor::Token(id)), classes: state.classes(), ..entry(2) }
}

/// Returns the first sampled day on which the first segment has been removed.
fn gone_on(second: AppliedEntry, at_most: Option<Duration>) -> Option<u64> {
    let directory = tempfile::tempdir().unwrap();
    let config = JournalConfig { key: key(), keep: Some(JournalRetention { at_least: DAY * 7, at_most }) };
    let journal = Journal::open(directory.path(), config, None).unwrap();
    let sign_on = |day: u64, log_index| {
        put_head(&journal, log_index, 1, &view(&journal).head(Timestamp::from_unix_ms(day * 86_400_000 + 1)));
    };
    journal.record(entry(1));
    journal.record(second);
    // These entries have no retention class.
    record(&journal, 3..=4);
    sign_on(0, 5);
    // Large records fill segments quickly.
    (6..=9)
        .for_each(|log_index| journal.record(applied(log_index, Request::JournalHead("x".repeat(3 << 20)))));
    wait(&journal, |progress| progress.log_index == 9);
    [6, 8, 19, 21, 29, 31].into_iter().find(|day| {
        sign_on(*day, 10 + day);
        snapshots(&journal);
        !files(directory.path()).contains_key("0000000000000001.wal")
    })
}

#[test]
fn segment_is_retained_for_its_longest_class_up_to_the_maximum() {
    assert_eq!(gone_on(entry(2), None), Some(8));
    assert_eq!(gone_on(kept_for_a_month(), None), Some(31));
    assert_eq!(gone_on(kept_for_a_month(), Some(DAY * 20)), Some(21));
}
