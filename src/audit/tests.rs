//! The journal without a cluster: the same bytes on every node, whatever became of it; and what an export shows of tampering.
use super::{
    Applied, Came, Export, Journal, JournalConfig, Keep, Part, Point, Start, View, journal::Progress,
    record::Made,
};
use crate::clock;
use futures_util::FutureExt;
use ringfence_audit::{
    AuditKey, Body, Fault, Link, Origin, Trust, Verified, decrypt,
    export::{line_of, parse_line},
    link, verify,
};
use ringfence_core::{
    Actor, ClientRequest, Command, Genesis, Operation, Request, RequestKey, Retention, Terms,
    intents::Classes,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Timestamp,
    body::{Actions, WriteSetEntry},
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims},
    id::{ClusterId, Incarnation},
    jws::{Jwks, Signer25519},
};
use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};

#[path = "head_tests.rs"]
mod head_tests;
#[path = "mutation_tests.rs"]
mod mutation_tests;
#[path = "retention_tests.rs"]
mod retention_tests;
#[path = "search_tests.rs"]
mod search_tests;
#[path = "volume_tests.rs"]
mod volume_tests;

const ORIGIN: Origin = Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };

fn signer(seed: u8) -> Signer25519 {
    Signer25519::from_seed(&[seed; 32])
}

fn key() -> AuditKey {
    AuditKey::new([5; 32])
}

fn config(key: AuditKey) -> JournalConfig {
    JournalConfig { key, keep: None }
}

fn keeping(at_least: Duration) -> JournalConfig {
    JournalConfig { key: key(), keep: Some(Keep { at_least, at_most: None }) }
}

fn applied(log_index: u64, request: Request) -> Applied {
    let command = Command { log_ms: log_index, wall: Timestamp::from_unix_ms(log_index * 1000), request };
    let came = Came::Done { replayed: false, made: Made::default() };
    Applied {
        log_index,
        command: Some(command.to_bytes().into()),
        who: None,
        came,
        events: Arc::default(),
        classes: Classes::default(),
    }
}

/// What the entry at an index of the log says: the same for all nodes.
fn entry(log_index: u64) -> Applied {
    if log_index == 1 {
        let Origin { cluster, incarnation } = ORIGIN;
        return applied(1, Request::Genesis(Genesis { cluster, incarnation, grace_ms: 1000 }));
    }
    let key = RequestKey { key: format!("key-{log_index}"), fingerprint: [7; 32] };
    let id = LeaseId::from_bits(log_index.into());
    // Now and then one that takes a whole page and more.
    let scope = |at: u32| format!("svc/{log_index}-{at}/{}", "x".repeat(120)).parse().unwrap();
    let write_set = (0..if log_index > 30 && log_index.is_multiple_of(10) { 200 } else { 0 })
        .map(|at| WriteSetEntry { scope: scope(at), mode: Mode::Exclusive, actions: Actions::default() });
    let (write_set, terms) = (write_set.collect(), Terms::ttl(1000));
    let operation = Operation::Acquire { id, run: None, write_set, terms, purpose: None, break_glass: None };
    let actor = Actor::Run(RunId::from_bits(1));
    applied(log_index, Request::Client(ClientRequest { actor, key: Some(key), operation, request_id: None }))
}

fn open(folder: &Path, start: Option<Start>) -> Journal {
    Journal::open(folder, config(key()), start).unwrap()
}

fn wait(journal: &Journal, reached: impl Fn(&Progress) -> bool) {
    let mut progress = journal.progress();
    let waiting = async { progress.wait_for(|progress| reached(progress)).await.map(|_| ()).unwrap() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(PATIENCE, waiting).await }).unwrap();
}

fn record(journal: &Journal, entries: std::ops::RangeInclusive<u64>) {
    let last = *entries.end();
    entries.for_each(|log_index| journal.record(entry(log_index)));
    wait(journal, |progress| progress.log_index >= last);
}

/// The journal's segments; what finds records may be there or not.
fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    let name = |entry: &fs::DirEntry| entry.file_name().into_string().unwrap();
    let segments = entries.filter(|entry| name(entry).ends_with(".wal"));
    segments.map(|entry| (name(&entry), fs::read(entry.path()).unwrap())).collect()
}

const fn start(applied: u64) -> Option<Start> {
    Some(Start { origin: ORIGIN, applied })
}

/// How long a state is waited for before the test fails. Long: these machines are busy.
const PATIENCE: Duration = Duration::from_secs(300);

/// Enough for a second segment.
const MANY: u64 = 2500;

#[test]
fn a_node_that_was_killed_writes_the_same_again_and_one_that_lacks_all_gets_the_same() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let steady = open(folders[0].path(), None);
    record(&steady, 1..=MANY);
    let killed = open(folders[1].path(), None);
    record(&killed, 1..=700);
    killed.mark().blocking_recv().unwrap();
    let point = fs::read(folders[1].path().join("point")).unwrap();
    record(&killed, 701..=2100);
    killed.close();
    // As if it had not been closed: nothing says how much of what came behind the mark is there. The log has it all.
    fs::write(folders[1].path().join("point"), point).unwrap();
    let again = open(folders[1].path(), start(700));
    assert_eq!(again.progress().borrow().log_index, 700);
    record(&again, 650..=MANY);

    let late = open(folders[2].path(), None);
    late.replaced(ORIGIN, 2400).blocking_recv().unwrap();
    (2401..=MANY).for_each(|log_index| late.record(entry(log_index)));
    fetch(&steady, &late);
    wait(&late, |progress| progress.log_index == MANY);
    for journal in [&steady, &again, &late] {
        journal.close();
    }
    let wanted = files(folders[0].path());
    assert!(wanted.len() > 1);
    assert!(files(folders[1].path()) == wanted, "killed and started again");
    assert!(files(folders[2].path()) == wanted, "fetched");
}

/// An entry of a cluster that begins with the third one.
fn entry_of_a_late_beginning(log_index: u64) -> Applied {
    let asked = if log_index == 3 { 1 } else { log_index + 10 };
    Applied { log_index, ..entry(asked) }
}

#[test]
fn what_was_refused_before_the_cluster_began_is_in_no_journal_after_a_restart_either() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let record = |folder: &Path| {
        let journal = open(folder, None);
        (1..=9).for_each(|log_index| journal.record(entry_of_a_late_beginning(log_index)));
        wait(&journal, |progress| progress.log_index == 9);
        assert_eq!(journal.progress().borrow().size, 7);
        journal.close();
    };
    record(folders[0].path());
    // Killed when it had begun, and before anything in it was durable.
    Point::beginning(ORIGIN, 0).save(folders[1].path()).unwrap();
    record(folders[1].path());
    assert!(files(folders[0].path()) == files(folders[1].path()));
}

fn fetch(from: &Journal, to: &Journal) {
    loop {
        let Progress { size: after, lacks_through, .. } = *to.progress().borrow();
        let Some(through) = lacks_through else { return };
        let part = from.view().unwrap().part(after, through).unwrap();
        assert!(to.fetched(after, through, part).blocking_recv().unwrap());
    }
}

#[test]
fn what_another_node_sends_is_taken_only_where_it_follows_and_answers_what_was_asked() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (one, other) = (open(folders[0].path(), None), open(folders[1].path(), None));
    record(&one, 1..=60);
    drop(other.replaced(ORIGIN, 50));
    let good = one.view().unwrap().part(0, 50).unwrap();
    let mut bad = good.clone();
    bad.links.remove(20);
    let send = |after, through, part: &Part| {
        let taken = other.fetched(after, through, part.clone()).blocking_recv().unwrap();
        (taken, *other.progress().borrow())
    };
    let (taken, progress) = send(0, 50, &bad);
    assert!(!taken && progress.size == 20 && progress.lacks_through == Some(50), "{progress:?}");
    // Meanwhile the state was replaced once more: this one is complete up to where nobody asks for any more.
    drop(other.replaced(ORIGIN, 60));
    let rest = Part { begins: None, links: good.links[20..].to_vec(), complete: true };
    let (taken, progress) = send(20, 50, &rest);
    assert!(!taken && progress.size == 20 && progress.lacks_through == Some(60), "{progress:?}");
    let nothing_more = Part { complete: true, ..Part::default() };
    assert!(!send(50, 60, &nothing_more).0, "it has not got there");
    fetch(&one, &other);
    let progress = *other.progress().borrow();
    assert_eq!((progress.size, progress.log_index, progress.lacks_through), (60, 60, None));
}

#[test]
fn a_node_that_is_killed_while_it_fetches_goes_on_from_what_it_has() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = open(folders[0].path(), None);
    record(&one, 1..=MANY);
    let late = open(folders[1].path(), None);
    drop(late.replaced(ORIGIN, MANY));
    let first = view(&one).part(0, MANY).unwrap();
    let some = Part { links: first.links[..900].to_vec(), complete: false, ..first };
    assert!(late.fetched(0, MANY, some).blocking_recv().unwrap());
    // The last one may be of an entry that has more: it is fetched again.
    late.close();
    let again = open(folders[1].path(), start(MANY));
    assert_eq!(again.progress().borrow().size, 899);
    fetch(&one, &again);
    one.close();
    again.close();
    assert!(files(folders[0].path()) == files(folders[1].path()));
}

#[test]
fn a_node_that_must_begin_as_another_can_be_killed_at_any_time() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = without_its_beginning(folders[0].path());
    let late = open(folders[1].path(), None);
    record(&late, 1..=10);
    late.mark().blocking_recv().unwrap();
    late.replaced(ORIGIN, 3300).blocking_recv().unwrap();
    let part = view(&one).part(10, 3300).unwrap();
    assert!(part.begins.is_some());
    assert!(late.fetched(10, 3300, part).blocking_recv().unwrap());
    late.close();
    let again = open(folders[1].path(), start(3300));
    fetch(&one, &again);
    one.close();
    again.close();
    assert!(files(folders[0].path()) == files(folders[1].path()));
}

#[test]
fn a_journal_sealed_with_another_key_is_refused_and_a_lost_one_is_to_be_fetched() {
    let folder = tempfile::tempdir().unwrap();
    let audit = folder.path().join("audit");
    let journal = open(&audit, None);
    record(&journal, 1..=10);
    journal.close();
    let other = Journal::open(&audit, config(AuditKey::new([6; 32])), start(10)).unwrap_err();
    assert!(other.to_string().contains("audit.key_file"), "{other}");
    let file = audit.join("0000000000000001.wal");
    let mut bytes = fs::read(&file).unwrap();
    bytes[1500] ^= 1;
    fs::write(&file, bytes).unwrap();
    let damaged = Journal::open(&audit, config(key()), start(10)).unwrap_err();
    assert!(damaged.to_string().contains("move the directory aside"), "{damaged}");
    fs::remove_dir_all(&audit).unwrap();
    for _ in 0..2 {
        let lost = open(&audit, start(10));
        assert_eq!(lost.progress().borrow().lacks_through, Some(10));
        lost.close();
    }
}

#[test]
fn a_journal_that_lacks_a_part_is_named_and_left_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let audit = folder.path().join("audit");
    let journal = open(&audit, None);
    record(&journal, 1..=2 * MANY);
    journal.close();
    assert!(files(&audit).len() > 2);
    for part in ["0000000000000002.wal", "point"] {
        let aside = folder.path().join(part);
        fs::rename(audit.join(part), &aside).unwrap();
        let before = files(&audit);
        let refused = Journal::open(&audit, config(key()), start(2 * MANY)).unwrap_err();
        assert!(refused.to_string().contains("move the directory aside"), "{refused}");
        assert!(files(&audit) == before, "{part}");
        fs::rename(&aside, audit.join(part)).unwrap();
    }
    open(&audit, start(2 * MANY)).close();
}

fn view(journal: &Journal) -> View {
    journal.view().unwrap()
}

fn sign_head(journal: &Journal, log_index: u64) {
    sign_head_with(journal, log_index, 1);
}

fn sign_head_with(journal: &Journal, log_index: u64, key: u8) {
    put_head(journal, log_index, key, &view(journal).head(Timestamp::from_unix_ms(log_index)));
}

fn put_head(journal: &Journal, log_index: u64, key: u8, claims: &AuditHeadClaims) {
    let signed = signer(key).sign(AUDIT_HEAD_TYPE, claims).unwrap();
    journal.record(applied(log_index, Request::JournalHead(signed)));
    wait(journal, |progress| progress.log_index == log_index);
}

fn jwks(seed: u8) -> Jwks {
    Jwks { keys: vec![signer(seed).verifier()], cluster: Some(ORIGIN.cluster) }
}

fn export(journal: &Journal) -> String {
    let mut export = Export::new(view(journal), jwks(1), None, clock::wall());
    let mut text = Vec::new();
    while let Some(part) = export.next_part(&signer(1)).unwrap() {
        text.extend_from_slice(&part);
    }
    String::from_utf8(text).unwrap()
}

/// An export of 24 records; number 11 is a signed head, and the one in line 1 covers all.
fn exported() -> String {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=24);
    sign_head(&journal, 25);
    export(&journal)
}

fn check(text: &[u8]) -> Result<Verified, Fault> {
    verify(text, &Trust::default())
}

/// The record that a fault names.
fn position(fault: &Fault) -> Option<u64> {
    match fault {
        Fault::Header | Fault::Forged(None) | Fault::OtherRecords { seq: None, .. } => Some(0),
        Fault::Line { seq, .. } | Fault::Changed(seq) | Fault::Forged(Some(seq)) => Some(*seq),
        Fault::OtherRecords { seq: Some(seq), .. } => Some(*seq),
        Fault::Missing { first, .. } => Some(*first),
        Fault::Order { expected, .. } => Some(*expected),
        Fault::Cut { last, .. } => Some(last + 1),
        Fault::Io(_) => None,
    }
}

#[test]
fn an_export_holds_and_a_bit_that_is_flipped_anywhere_is_named_with_its_record() {
    let good = exported();
    let verified = check(good.as_bytes()).unwrap();
    assert_eq!((verified.first, verified.last, verified.heads), (1, 24, 1));
    let mut line = 0;
    for at in 0..good.len() {
        let is_end = good.as_bytes()[at] == b'\n';
        // Each bit of a byte, in turn.
        if at % 3 == 0 || is_end {
            let mut bad = good.clone().into_bytes();
            bad[at] ^= 1 << (at % 8);
            let fault = check(&bad).expect_err(&format!("byte {at} of line {line}"));
            assert_eq!(position(&fault), Some(line), "byte {at}: {fault}");
        }
        line += u64::from(is_end);
    }
}

#[test]
fn records_that_are_removed_reordered_or_cut_off_are_named() {
    let good = exported();
    let lines: Vec<&str> = good.lines().collect();
    let judge = |lines: &[&str]| check(lines.join("\n").as_bytes()).unwrap_err();
    for seq in 1..lines.len() {
        let mut removed = lines.clone();
        removed.remove(seq);
        let fault = judge(&removed);
        assert_eq!(position(&fault), Some(seq as u64), "without {seq}: {fault}");
        let fault = judge(&lines[..seq]);
        assert!(matches!(fault, Fault::Cut { last, wanted: 24 } if last == seq as u64 - 1), "{fault}");
        if seq + 1 < lines.len() {
            let mut swapped = lines.clone();
            swapped.swap(seq, seq + 1);
            let fault = judge(&swapped);
            assert!(matches!(fault, Fault::Order { expected, .. } if expected == seq as u64), "{fault}");
            let mut twice = lines.clone();
            twice.insert(seq, lines[seq]);
            let fault = judge(&twice);
            assert!(matches!(fault, Fault::Order { expected, .. } if expected == seq as u64 + 1), "{fault}");
        }
    }
}

/// Writes record 5 anew and chains all that follow to it, as somebody does who has no key to sign with.
fn rewritten(good: &str) -> String {
    let mut lines: Vec<String> = good.lines().map(str::to_owned).collect();
    let mut prev = None;
    for line in &mut lines[5..] {
        let (seq, encoded) = parse_line(line).unwrap();
        let mut link = Link::decode(&encoded).unwrap();
        match prev {
            None => link.body = Body::Sealed(vec![9; 50]),
            Some(prev) => link.prev = prev,
        }
        let encoded = link.encode();
        prev = Some(link::hash(&encoded));
        line.clear();
        line_of(seq, &encoded, line);
    }
    lines.join("\n")
}

#[test]
fn history_that_was_written_anew_and_heads_that_others_signed_are_found() {
    let good = exported();
    let fault = check(rewritten(&good).as_bytes()).unwrap_err();
    assert!(matches!(fault, Fault::OtherRecords { size: 10, seq: Some(11) }), "{fault}");
    let trust = Trust { keys: Some(jwks(2)), kept: None };
    let fault = verify(good.as_bytes(), &trust).unwrap_err();
    assert!(matches!(fault, Fault::Forged(None)), "{fault}");
}

#[test]
fn a_journal_holds_after_a_change_of_keys_and_says_which_heads_nobody_can_check() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=10);
    sign_head_with(&journal, 11, 2);
    let before = view(&journal).signed_head().unwrap().into_body();
    record(&journal, 12..=20);
    sign_head(&journal, 21);
    let exported = export(&journal);
    let with = |keys: Option<Jwks>| {
        let trust = Trust { keys, kept: Some(before.signed.clone()) };
        verify(exported.as_bytes(), &trust).map(|verified| verified.heads_of_other_keys)
    };
    assert_eq!(with(None).unwrap(), 1);
    let both = Jwks { keys: [jwks(1).keys, jwks(2).keys].concat(), cluster: None };
    assert_eq!(with(Some(both)).unwrap(), 0);
    assert!(matches!(with(Some(jwks(2))), Err(Fault::Forged(None))), "the last head counts");
}

#[test]
fn an_older_export_is_found_by_a_head_that_was_kept() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    let older = export(&journal);
    record(&journal, 12..=20);
    sign_head(&journal, 21);
    let newer = export(&journal);
    let kept = view(&journal).signed_head().unwrap();
    let trust = Trust { keys: None, kept: Some(kept.signed) };
    verify(newer.as_bytes(), &trust).unwrap();
    check(older.as_bytes()).unwrap();
    let fault = verify(older.as_bytes(), &trust).unwrap_err();
    assert!(matches!(fault, Fault::Cut { last: 10, wanted: 20 }), "{fault}");
}

#[test]
fn what_becomes_of_the_cluster_is_recorded_with_who_had_it_so() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), None);
    record(&journal, 1..=1);
    journal.record(applied(2, Request::AdmitNode(4)));
    journal.record(applied(3, Request::RetireNode(2)));
    journal.record(applied(4, Request::Retain(Retention::from_days(30).unwrap())));
    wait(&journal, |progress| progress.log_index == 4);
    sign_head(&journal, 5);
    let mut told = Vec::new();
    decrypt(export(&journal).as_bytes(), &key(), |record| {
        let who = record.principal.as_ref().map(ToString::to_string);
        told.push((record.event.clone(), record.to_state.clone().unwrap_or_default(), who));
        Ok(())
    })
    .unwrap();
    let by_the_operator =
        |event: &str, node: &str| (event.to_owned(), node.to_owned(), Some("operator:operator".to_owned()));
    let expected = [
        by_the_operator("cluster.admit_node", "node 4"),
        by_the_operator("cluster.retire_node", "node 2"),
        ("cluster.retain_operations".to_owned(), "30 days".to_owned(), None),
    ];
    assert_eq!(told[1..], expected);
}

#[test]
fn an_export_is_opened_with_the_key_and_with_no_other() {
    let good = exported();
    let mut events = Vec::new();
    let opened = decrypt(good.as_bytes(), &key(), |record| {
        events.push((record.seq, record.event.clone()));
        Ok(())
    });
    assert_eq!((opened.unwrap(), events.len()), (23, 23), "all but the signed head");
    assert_eq!(events[..2], [(1, "cluster.begin".to_owned()), (2, "lease.acquire".to_owned())]);
    let none = decrypt(good.as_bytes(), &AuditKey::OPEN, |_| Ok(())).unwrap();
    assert_eq!(none, 0);
}

/// A journal of 3,300 records that keeps none for long: its first segment goes with the next snapshots.
fn of_short_memory(folder: &Path) -> Journal {
    let short = keeping(Duration::ZERO);
    let journal = Journal::open(folder, short, None).unwrap();
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=1600);
    sign_head(&journal, 1601);
    record(&journal, 1602..=3300);
    journal
}

/// The same once that is gone.
fn without_its_beginning(folder: &Path) -> Journal {
    let journal = of_short_memory(folder);
    snapshots(&journal);
    assert!(!files(folder).contains_key("0000000000000001.wal"));
    journal
}

/// Two snapshots of the state, the first of which nobody needs any more.
fn snapshots(journal: &Journal) {
    for _ in 0..2 {
        journal.mark().blocking_recv().unwrap();
    }
}

#[test]
fn a_node_that_asks_for_what_is_gone_is_told_nothing_rather_than_that_it_has_all() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = without_its_beginning(folders[0].path());
    let late = open(folders[1].path(), None);
    drop(late.replaced(ORIGIN, 100));
    let part = view(&one).part(0, 100).unwrap();
    assert!(!part.complete && part.begins.is_none());
    assert!(!late.fetched(0, 100, part).blocking_recv().unwrap());
    assert_eq!(late.progress().borrow().lacks_through, Some(100));
}

#[test]
fn a_node_that_starts_applies_all_of_its_log_before_anybody_fetches_what_its_journal_lacks() {
    let folder = tempfile::tempdir().unwrap();
    let journal = open(folder.path(), start(1000));
    let may_go_on = || journal.room().now_or_never().is_some();
    for log_index in (1010..).step_by(10).take(3000) {
        journal.record(entry(log_index));
    }
    assert!(may_go_on(), "nobody will fetch anything before the node is up");
    journal.begin_fetching();
    assert!(!may_go_on() && journal.waits_for_records());
}

#[test]
fn an_export_that_has_begun_ends_though_the_journal_forgets_what_is_in_it() {
    let folder = tempfile::tempdir().unwrap();
    let journal = of_short_memory(folder.path());
    let mut slow = Export::new(view(&journal), jwks(1), None, clock::wall());
    snapshots(&journal);
    let first = || files(folder.path()).contains_key("0000000000000001.wal");
    assert!(first(), "somebody reads it");
    let later = Export::new(view(&journal), jwks(1), None, clock::wall());
    let mut text = Vec::new();
    while let Some(part) = slow.next_part(&signer(1)).unwrap() {
        text.extend(part);
    }
    assert_eq!(check(&text[..]).unwrap().first, 1);
    drop(slow);
    snapshots(&journal);
    assert!(!first(), "who came later was not shown it");
    drop(later);
}

#[test]
fn young_segments_stay_though_a_signed_head_covers_them() {
    let folder = tempfile::tempdir().unwrap();
    // The head below is signed a second and a half after 1970 began: half a second too late to be old.
    let since = Duration::from_millis(clock::wall().unix_ms() - 1000);
    let long = keeping(since);
    let journal = Journal::open(folder.path(), long, None).unwrap();
    record(&journal, 1..=1500);
    sign_head(&journal, 1501);
    record(&journal, 1502..=3200);
    assert!(files(folder.path()).contains_key("0000000000000001.wal"));
    journal.close();
}

#[test]
fn old_segments_go_once_a_signed_head_covers_them_which_stays() {
    let folder = tempfile::tempdir().unwrap();
    let short = keeping(Duration::ZERO);
    let journal = Journal::open(folder.path(), short, None).unwrap();
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=1500);
    assert!(files(folder.path()).contains_key("0000000000000001.wal"), "no head covers all of it");
    sign_head(&journal, 1501);
    let covered = view(&journal).signed_head().unwrap();
    record(&journal, 1502..=3200);
    assert!(
        files(folder.path()).contains_key("0000000000000001.wal"),
        "a node may still be given an old state"
    );
    snapshots(&journal);
    let left = files(folder.path());
    assert!(!left.contains_key("0000000000000001.wal") && !left.is_empty());
    let roots = fs::read_to_string(folder.path().join("roots")).unwrap();
    assert_eq!(roots.lines().next(), Some(covered.signed.as_str()));
    sign_head(&journal, 3201);
    let verified = check(export(&journal).as_bytes()).unwrap();
    assert!(verified.first > 1 && verified.last == 3200, "{verified:?}");
    journal.close();
}
