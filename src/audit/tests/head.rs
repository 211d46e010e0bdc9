//! Tests of when tree heads are due and what they commit to.
use super::{MANY, applied, check, export, open, put_head, record, sign_head, start, view};
use ringfence_audit::Fault;
use ringfence_core::Request;
use ringfence_protocol::{Timestamp, claims::AuditHeadClaims};

const AT: Timestamp = Timestamp::from_unix_ms(5);

#[test]
fn every_milestone_gets_a_tree_head_despite_delay_or_restart() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    assert!(!journal.progress().borrow().is_head_due);
    record(&journal, 12..=MANY);
    let due = view(&journal).heads_due(AT);
    assert_eq!(due.iter().map(|head| head.size).collect::<Vec<_>>(), [1000, 2000]);
    journal.close();

    let journal = open(directory.path(), start(MANY));
    for (at, log_index) in (MANY + 1..=MANY + 2).enumerate() {
        assert_eq!(view(&journal).heads_due(AT), due[at..]);
        put_head(&journal, log_index, 1, &due[at]);
    }
    assert!(!journal.progress().borrow().is_head_due && !journal.has_diverged());
    sign_head(&journal, MANY + 3);
    assert_eq!(check(export(&journal).as_bytes()).unwrap().heads, 3);
}

#[test]
fn tree_head_commits_to_the_configuration_generation() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=5);
    journal.record(applied(6, Request::AdmitNode(4)));
    record(&journal, 7..=9);
    sign_head(&journal, 10);
    assert_eq!(check(export(&journal).as_bytes()).unwrap().head.generation, 2, "the beginning, and the node");
    put_head(&journal, 11, 1, &AuditHeadClaims { generation: 1, ..view(&journal).head(AT) });
    let fault = check(export(&journal).as_bytes()).unwrap_err();
    assert!(matches!(fault, Fault::OtherRecords { size: 10, seq: None }), "{fault}");
}

#[test]
fn node_detects_that_its_records_differ_from_a_signed_tree_head() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=5);
    let fifth = view(&journal).head(AT);
    record(&journal, 6..=9);
    put_head(&journal, 10, 1, &fifth);
    assert!(!journal.has_diverged());
    put_head(&journal, 11, 1, &AuditHeadClaims { size: 6, ..fifth });
    assert!(journal.has_diverged());
}
