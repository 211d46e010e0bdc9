//! Tests of journal determinism, recovery and tamper detection, without a cluster.
use super::{
    AppliedEntry, AuditOutcome, Export, Journal, JournalCheckpoint, JournalChunk, JournalConfig,
    StartPosition, View, journal::Progress, record::ReplySummary,
};
use crate::{clock, config::JournalRetention};
use futures_util::FutureExt;
use ringfence_audit::{
    AuditKey, Body, Fault, Link, Origin, Trust, Verified, decrypt,
    export::{line_of, parse_line},
    link, verify,
};
use ringfence_core::{
    Actor, ClientRequest, Command, Genesis, Request, RequestKey, RequestKind, Retention, RetentionClasses,
    Terms,
};
use ringfence_protocol::{
    LeaseId, Mode, RunId, Timestamp,
    api::{Actions, WriteSetEntry},
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims},
    id::{ClusterId, Incarnation},
    jws::{Jwks, Signer25519},
};
use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};

mod compression;
mod fuzz;
mod head;
mod leases;
mod retention;
mod search;
mod volume;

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
    JournalConfig { key: key(), keep: Some(JournalRetention { at_least, at_most: None }) }
}

fn applied(log_index: u64, request: Request) -> AppliedEntry {
    let command = Command { log_ms: log_index, wall: Timestamp::from_unix_ms(log_index * 1000), request };
    let came = AuditOutcome::Done { replayed: false, made: ReplySummary::default() };
    AppliedEntry {
        log_index,
        command: Some(super::QueuedCommand::Encoded(command.to_bytes().into())),
        level: ringfence_core::level::supported(),
        who: None,
        came,
        events: Arc::default(),
        classes: RetentionClasses::default(),
        job_names: super::JobNames::default(),
    }
}

/// Returns the deterministic entry for a log index.
fn entry(log_index: u64) -> AppliedEntry {
    if log_index == 1 {
        let Origin { cluster, incarnation } = ORIGIN;
        return applied(1, Request::Genesis(Genesis { cluster, incarnation, grace_ms: 1000 }));
    }
    let key = RequestKey { key: format!("key-{log_index}"), fingerprint: [7; 32] };
    let id = LeaseId::from_bits(log_index.into());
    // Some entries are larger than a page.
    let scope = |at: u32| format!("svc/{log_index}-{at}/{}", "x".repeat(120)).parse().unwrap();
    let write_set = (0..if log_index > 30 && log_index.is_multiple_of(10) { 200 } else { 0 })
        .map(|at| WriteSetEntry { scope: scope(at), mode: Mode::Exclusive, actions: Actions::default() });
    let (write_set, terms) = (write_set.collect(), Terms::ttl(1000));
    let operation = RequestKind::Acquire {
        id,
        run: None,
        write_set,
        terms,
        attributes: Default::default(),
        break_glass: None,
    };
    let actor = Actor::Run(RunId::from_bits(1));
    applied(
        log_index,
        Request::Client(ClientRequest { actor, key: Some(key), operation, request_id: None, lookup: None }),
    )
}

fn open(directory: &Path, start: Option<StartPosition>) -> Journal {
    Journal::open(directory, config(key()), start).unwrap()
}

fn wait(journal: &Journal, reached: impl Fn(&Progress) -> bool) {
    let mut progress = journal.progress();
    let waiting = async { progress.wait_for(|progress| reached(progress)).await.map(|_| ()).unwrap() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, waiting).await }).unwrap();
}

fn record(journal: &Journal, entries: std::ops::RangeInclusive<u64>) {
    let last = *entries.end();
    entries.for_each(|log_index| journal.record(entry(log_index)));
    wait(journal, |progress| progress.log_index >= last);
}

/// Reads the journal's segments, ignoring the optional index files.
fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let name = |entry: &fs::DirEntry| entry.file_name().into_string().unwrap();
    let segments = entries.filter(|entry| name(entry).ends_with(".wal"));
    segments.map(|entry| (name(&entry), fs::read(entry.path()).unwrap())).collect()
}

const fn start(applied: u64) -> Option<StartPosition> {
    Some(StartPosition { origin: ORIGIN, applied })
}

/// Timeout for an expected state. Generous, because test machines can be heavily loaded.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

/// Enough for a second segment.
const MANY: u64 = 2500;

#[test]
fn replay_after_crash_and_fetch_from_peer_produce_identical_files() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let steady = open(directories[0].path(), None);
    record(&steady, 1..=MANY);
    let killed = open(directories[1].path(), None);
    record(&killed, 1..=700);
    killed.sync_for_snapshot().blocking_recv().unwrap();
    let point = fs::read(directories[1].path().join("point")).unwrap();
    record(&killed, 701..=2100);
    killed.close();
    // Simulate a crash by restoring the old checkpoint. Later records are replayed from the log.
    fs::write(directories[1].path().join("point"), point).unwrap();
    let again = open(directories[1].path(), start(700));
    assert_eq!(again.progress().borrow().log_index, 700);
    record(&again, 650..=MANY);

    let late = open(directories[2].path(), None);
    late.prepare_snapshot_install(ORIGIN, 2400).blocking_recv().unwrap();
    assert!(!late.is_complete(), "the gap is visible as soon as the snapshot can be installed");
    (2401..=MANY).for_each(|log_index| late.record(entry(log_index)));
    fetch(&steady, &late);
    wait(&late, |progress| progress.log_index == MANY);
    for journal in [&steady, &again, &late] {
        journal.close();
    }
    let wanted = files(directories[0].path());
    assert!(wanted.len() > 1);
    assert!(files(directories[1].path()) == wanted, "killed and started again");
    assert!(files(directories[2].path()) == wanted, "fetched");
}

/// Returns an entry of a cluster that is bootstrapped at index 3.
fn entry_with_late_bootstrap(log_index: u64) -> AppliedEntry {
    let asked = if log_index == 3 { 1 } else { log_index + 10 };
    AppliedEntry { log_index, ..entry(asked) }
}

#[test]
fn rejections_before_bootstrap_are_not_recorded_even_after_restart() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let record = |directory: &Path| {
        let journal = open(directory, None);
        (1..=9).for_each(|log_index| journal.record(entry_with_late_bootstrap(log_index)));
        wait(&journal, |progress| progress.log_index == 9);
        assert_eq!(journal.progress().borrow().size, 7);
        journal.close();
    };
    record(directories[0].path());
    // Simulate a crash after the journal was created but before any record was durable.
    JournalCheckpoint::empty(ORIGIN, 0).save(directories[1].path()).unwrap();
    record(directories[1].path());
    assert!(files(directories[0].path()) == files(directories[1].path()));
}

fn fetch(from: &Journal, to: &Journal) {
    loop {
        let Progress { size: after, lacks_through, .. } = *to.progress().borrow();
        let Some(through) = lacks_through else { return };
        let part = from.view().unwrap().read_chunk(after, through).unwrap();
        assert!(to.submit_chunk(after, through, part).blocking_recv().unwrap());
    }
}

#[test]
fn fetched_chunk_must_extend_the_chain_and_match_the_request() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (one, other) = (open(directories[0].path(), None), open(directories[1].path(), None));
    record(&one, 1..=60);
    drop(other.prepare_snapshot_install(ORIGIN, 50));
    let good = one.view().unwrap().read_chunk(0, 50).unwrap();
    let mut bad = good.clone();
    bad.links.remove(20);
    let send = |after, through, part: &JournalChunk| {
        let taken = other.submit_chunk(after, through, part.clone()).blocking_recv().unwrap();
        (taken, *other.progress().borrow())
    };
    let (taken, progress) = send(0, 50, &bad);
    assert!(!taken && progress.size == 20 && progress.lacks_through == Some(50), "{progress:?}");
    // Another snapshot is installed, so this chunk completes an outdated range.
    drop(other.prepare_snapshot_install(ORIGIN, 60));
    let rest = JournalChunk { begins: None, links: good.links[20..].to_vec(), complete: true };
    let (taken, progress) = send(20, 50, &rest);
    assert!(!taken && progress.size == 20 && progress.lacks_through == Some(60), "{progress:?}");
    let nothing_more = JournalChunk { complete: true, ..JournalChunk::default() };
    assert!(!send(50, 60, &nothing_more).0, "it has not got there");
    fetch(&one, &other);
    let progress = *other.progress().borrow();
    assert_eq!((progress.size, progress.log_index, progress.lacks_through), (60, 60, None));
}

#[test]
fn fetch_resumes_after_a_crash() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = open(directories[0].path(), None);
    record(&one, 1..=MANY);
    let late = open(directories[1].path(), None);
    drop(late.prepare_snapshot_install(ORIGIN, MANY));
    let first = view(&one).read_chunk(0, MANY).unwrap();
    let some = JournalChunk { links: first.links[..900].to_vec(), complete: false, ..first };
    assert!(late.submit_chunk(0, MANY, some).blocking_recv().unwrap());
    // The last entry may have more records, so it is fetched again.
    late.close();
    let again = open(directories[1].path(), start(MANY));
    assert_eq!(again.progress().borrow().size, 899);
    fetch(&one, &again);
    one.close();
    again.close();
    assert!(files(directories[0].path()) == files(directories[1].path()));
}

#[test]
fn restarting_the_journal_from_a_peer_segment_is_crash_safe() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = without_first_segment(directories[0].path());
    let late = open(directories[1].path(), None);
    record(&late, 1..=10);
    late.sync_for_snapshot().blocking_recv().unwrap();
    late.prepare_snapshot_install(ORIGIN, 3300).blocking_recv().unwrap();
    let part = view(&one).read_chunk(10, 3300).unwrap();
    assert!(part.begins.is_some());
    assert!(late.submit_chunk(10, 3300, part).blocking_recv().unwrap());
    late.close();
    let again = open(directories[1].path(), start(3300));
    fetch(&one, &again);
    one.close();
    again.close();
    assert!(files(directories[0].path()) == files(directories[1].path()));
}

#[test]
fn wrong_key_is_rejected_and_lost_journal_is_flagged_for_fetching() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit");
    let journal = open(&audit, None);
    record(&journal, 1..=10);
    journal.close();
    let other = Journal::open(&audit, config(AuditKey::new([6; 32])), start(10)).unwrap_err();
    assert!(other.to_string().contains("audit.key_file"), "{other}");
    let file = audit.join("0000000000000001.wal");
    let mut bytes = fs::read(&file).unwrap();
    bytes[1500] ^= 1;
    fs::write(&file, bytes).unwrap();
    let corrupt = Journal::open(&audit, config(key()), start(10)).unwrap_err();
    assert!(corrupt.to_string().contains("move the directory aside"), "{corrupt}");
    fs::remove_dir_all(&audit).unwrap();
    for _ in 0..2 {
        let lost = open(&audit, start(10));
        assert_eq!(lost.progress().borrow().lacks_through, Some(10));
        lost.close();
    }
}

#[test]
fn partly_missing_journal_is_reported_and_left_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit");
    let journal = open(&audit, None);
    record(&journal, 1..=2 * MANY);
    journal.close();
    assert!(files(&audit).len() > 2);
    for part in ["0000000000000002.wal", "point"] {
        let aside = directory.path().join(part);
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

/// Returns an export of 24 records. Record 11 is a signed tree head, and the header's covers all records.
fn exported() -> String {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=24);
    sign_head(&journal, 25);
    export(&journal)
}

fn check(text: &[u8]) -> Result<Verified, Fault> {
    verify(text, &Trust::default())
}

/// Returns the sequence number that an error reports.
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
fn any_flipped_bit_in_an_export_is_attributed_to_its_record() {
    let good = exported();
    let verified = check(good.as_bytes()).unwrap();
    assert_eq!((verified.first, verified.last, verified.heads), (1, 24, 1));
    let mut line = 0;
    for at in 0..good.len() {
        let is_end = good.as_bytes()[at] == b'\n';
        // Vary which bit is flipped.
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
fn removed_reordered_or_truncated_records_are_reported() {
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

/// Rewrites record 5 and rechains its successors, like an attacker without the signing key.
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
fn rewritten_history_and_forged_tree_heads_are_detected() {
    let good = exported();
    let fault = check(rewritten(&good).as_bytes()).unwrap_err();
    assert!(matches!(fault, Fault::OtherRecords { size: 10, seq: Some(11) }), "{fault}");
    let trust = Trust { keys: Some(jwks(2)), kept: None };
    let fault = verify(good.as_bytes(), &trust).unwrap_err();
    assert!(matches!(fault, Fault::Forged(None)), "{fault}");
}

#[test]
fn export_verifies_after_key_rotation_and_counts_unverified_heads() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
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
fn stale_export_is_detected_by_an_externally_stored_tree_head() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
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
fn cluster_changes_are_recorded_with_their_principal() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=1);
    journal.record(applied(2, Request::AdmitNode(4)));
    journal.record(applied(3, Request::RetireNode(2)));
    journal.record(applied(4, Request::Retain(Retention::from_days(30).unwrap())));
    wait(&journal, |progress| progress.log_index == 4);
    sign_head(&journal, 5);
    let mut reported = Vec::new();
    decrypt(export(&journal).as_bytes(), &key(), |record| {
        let who = record.principal.as_ref().map(ToString::to_string);
        reported.push((record.event.clone(), record.to_state.clone().unwrap_or_default().into_owned(), who));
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
    assert_eq!(reported[1..], expected);
}

#[test]
fn export_decrypts_only_with_the_correct_key() {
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

/// Returns a journal of 3,300 records with zero retention. The next snapshots remove its first segment.
fn with_zero_retention(directory: &Path) -> Journal {
    let short = keeping(Duration::ZERO);
    let journal = Journal::open(directory, short, None).unwrap();
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=1600);
    sign_head(&journal, 1601);
    record(&journal, 1602..=3300);
    journal
}

/// Returns a journal whose first segment has been removed.
fn without_first_segment(directory: &Path) -> Journal {
    let journal = with_zero_retention(directory);
    snapshots(&journal);
    assert!(!files(directory).contains_key("0000000000000001.wal"));
    journal
}

/// Simulates two snapshots, so that older segments are no longer needed.
fn snapshots(journal: &Journal) {
    for _ in 0..2 {
        journal.sync_for_snapshot().blocking_recv().unwrap();
    }
}

#[test]
fn fetch_of_removed_records_is_empty_and_not_flagged_complete() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let one = without_first_segment(directories[0].path());
    let late = open(directories[1].path(), None);
    drop(late.prepare_snapshot_install(ORIGIN, 100));
    let part = view(&one).read_chunk(0, 100).unwrap();
    assert!(!part.complete && part.begins.is_none());
    assert!(!late.submit_chunk(0, 100, part).blocking_recv().unwrap());
    assert_eq!(late.progress().borrow().lacks_through, Some(100));
}

#[test]
fn startup_replay_does_not_block_on_missing_records() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), start(1000));
    let may_go_on = || journal.wait_for_capacity().now_or_never().is_some();
    for log_index in (1010..).step_by(10).take(3000) {
        journal.record(entry(log_index));
    }
    assert!(may_go_on(), "nobody will fetch anything before the node is up");
    journal.begin_fetching();
    assert!(!may_go_on() && journal.waits_for_records());
}

#[test]
fn export_in_progress_completes_when_its_segments_expire() {
    let directory = tempfile::tempdir().unwrap();
    let journal = with_zero_retention(directory.path());
    let mut slow = Export::new(view(&journal), jwks(1), None, clock::wall());
    snapshots(&journal);
    let first = || files(directory.path()).contains_key("0000000000000001.wal");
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
fn unexpired_segments_are_retained_even_if_covered_by_a_tree_head() {
    let directory = tempfile::tempdir().unwrap();
    // The tree head below is signed 1.5 s after the Unix epoch, 0.5 s too late to expire.
    let since = Duration::from_millis(clock::wall().unix_ms() - 1000);
    let long = keeping(since);
    let journal = Journal::open(directory.path(), long, None).unwrap();
    record(&journal, 1..=1500);
    sign_head(&journal, 1501);
    record(&journal, 1502..=3200);
    assert!(files(directory.path()).contains_key("0000000000000001.wal"));
    journal.close();
}

#[test]
fn expired_segments_are_removed_once_covered_and_the_head_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let short = keeping(Duration::ZERO);
    let journal = Journal::open(directory.path(), short, None).unwrap();
    record(&journal, 1..=10);
    sign_head(&journal, 11);
    record(&journal, 12..=1500);
    assert!(files(directory.path()).contains_key("0000000000000001.wal"), "no head covers all of it");
    sign_head(&journal, 1501);
    let covered = view(&journal).signed_head().unwrap();
    record(&journal, 1502..=3200);
    assert!(
        files(directory.path()).contains_key("0000000000000001.wal"),
        "a node may still be given an old state"
    );
    snapshots(&journal);
    let left = files(directory.path());
    assert!(!left.contains_key("0000000000000001.wal") && !left.is_empty());
    let roots = fs::read_to_string(directory.path().join("roots")).unwrap();
    assert_eq!(roots.lines().next(), Some(covered.signed.as_str()));
    sign_head(&journal, 3201);
    let verified = check(export(&journal).as_bytes()).unwrap();
    assert!(verified.first > 1 && verified.last == 3200, "{verified:?}");
    journal.close();
}
