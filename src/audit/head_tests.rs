//! Which heads are due, and what they bind.
use super::{MANY, applied, check, export, open, put_head, record, sign_head, start, view};
use ringfence_audit::Fault;
use ringfence_core::Request;
use ringfence_protocol::{Timestamp, claims::AuditHeadClaims};

const AT: Timestamp = Timestamp::from_unix_ms(5);

#[test]
fn every_thousandth_record_gets_its_head_however_late_and_after_a_restart_too() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    assert!(!journal.progress().borrow().is_head_due);
    record(&journal, 12..=MANY);
    let due = view(&journal).heads_due(AT);
    assert_eq!(due.iter().map(|head| head.size).collect::<Vec<_>>(), [1000, 2000]);
    journal.close();

    let journal = open(folder.path(), start(MANY));
    for (at, log_index) in (MANY + 1..=MANY + 2).enumerate() {
        assert_eq!(view(&journal).heads_due(AT), due[at..]);
        put_head(&journal, log_index, 1, &due[at]);
    }
    assert!(!journal.progress().borrow().is_head_due && !journal.differs());
    sign_head(&journal, MANY + 3);
    assert_eq!(check(export(&journal).as_bytes()).unwrap().heads, 3);
}

#[test]
fn a_head_binds_the_generation_of_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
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
fn a_node_whose_records_are_not_those_that_were_signed_knows_it() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=5);
    let fifth = view(&journal).head(AT);
    record(&journal, 6..=9);
    put_head(&journal, 10, 1, &fifth);
    assert!(!journal.differs());
    put_head(&journal, 11, 1, &AuditHeadClaims { size: 6, ..fifth });
    assert!(journal.differs());
}
