//! Tests that lost indexes are rebuilt with the same results and without blocking callers for long.
use super::{AppliedEntry, applied, entry, open, view, wait};
use crate::audit::{FindError, JournalQuery, RecordFilter, Search, View, search::MAX_INLINE_REBUILDS};
use crate::storage::journal::SegmentIndex;
use ringfence_core::{Actor, ClientRequest, Identity, Request, RequestKind};
use ringfence_protocol::{Principal, Role, RunId};
use serde_json::json;
use std::{fs, path::Path, sync::mpsc};
use tokio::runtime::{Builder, Runtime};

/// Builds a runtime. Dropping it waits for background searches.
fn runtime() -> Runtime {
    Builder::new_current_thread().build().unwrap()
}

const RUN: RunId = RunId::from_bits(7);

fn of_the_run(log_index: u64) -> AppliedEntry {
    let principal = Principal::new(Role::Orchestrator, &"planner".parse().unwrap());
    let who = Identity { tenant: "default".parse().unwrap(), principal, run: Some(RUN) };
    AppliedEntry { who: Some(who), ..entry(log_index) }
}

/// Returns the sequence numbers of the run's records.
fn find(view: &View) -> Result<Vec<u64>, FindError> {
    let about = RecordFilter { run: Some(RUN), ..RecordFilter::default() };
    let question = JournalQuery { tenant: "default".parse().unwrap(), about, after: 0, limit: 10 };
    let found = runtime().block_on(view.clone().search(move |search| search.find(&question)));
    found.map(|records| records.into_iter().map(|record| record.seq).collect())
}

/// Returns the index file names of the full segments.
fn lookups(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut lookups: Vec<_> = names.filter(|name| name.ends_with(".idx")).collect();
    lookups.sort_unstable();
    lookups
}

#[test]
fn search_reports_rebuilding_until_lost_indexes_are_restored() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    let last = 30;
    journal.record(entry(1));
    journal.record(of_the_run(2));
    // Large records fill segments quickly.
    let large = |log_index| applied(log_index, Request::JournalHead("x".repeat(1 << 20)));
    (3..=last).for_each(|log_index| journal.record(large(log_index)));
    wait(&journal, |progress| progress.log_index >= last);
    let (view, saved) = (view(&journal), lookups(directory.path()));
    assert!(saved.len() > MAX_INLINE_REBUILDS, "{saved:?}");
    let found = find(&view).unwrap();
    assert_eq!(found, [2]);

    // A few indexes are rebuilt while the caller waits.
    let path = directory.path().join(&saved[0]);
    let good = fs::read(&path).unwrap();
    fs::write(&path, &good[1..]).unwrap();
    assert_eq!(find(&view).unwrap(), found);
    assert_eq!(fs::read(&path).unwrap(), good);

    saved.iter().for_each(|name| fs::remove_file(directory.path().join(name)).unwrap());
    assert!(matches!(find(&view), Err(FindError::Rebuilding)));
    assert_eq!(lookups(directory.path()), saved, "nobody waited, and it is there");
    assert_eq!(find(&view).unwrap(), found);
    journal.close();
}

/// Returns a target's receipt for `svc/a`.
fn receipt(log_index: u64, reported: &serde_json::Value) -> AppliedEntry {
    let operation = RequestKind::Receipt(serde_json::from_value(reported.clone()).unwrap());
    let request =
        ClientRequest { actor: Actor::Run(RUN), key: None, operation, request_id: None, lookup: None };
    AppliedEntry { who: of_the_run(log_index).who, ..applied(log_index, Request::Client(request)) }
}

#[test]
fn last_write_is_found_despite_many_later_rejections() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    journal.record(entry(1));
    let done = |version| json!({"stage": "completed", "resource": "svc/a", "resulting_etag": version});
    journal.record(receipt(2, &done("41")));
    journal.record(receipt(3, &done("42")));
    let refused = json!({"stage": "rejected", "resource": "svc/a", "error": "stale_version"});
    let last = 1_200;
    (4..=last).for_each(|log_index| journal.record(receipt(log_index, &refused)));
    wait(&journal, |progress| progress.log_index >= last);
    let wanted = ["svc/a", "svc/b"].map(|resource| resource.parse().unwrap()).into();
    let search =
        view(&journal).search(move |search| search.last_writes(&"default".parse().unwrap(), &wanted));
    let found = runtime().block_on(search).unwrap();
    let versions: Vec<_> =
        found.iter().map(|(resource, write)| (resource.as_str(), write.version.as_str())).collect();
    assert_eq!(versions, [("svc/a", "42")]);
    journal.close();
}

#[test]
fn key_search_pages_backwards_over_segments_and_rebuilds_an_index_without_keys() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    journal.record(entry(1));
    for log_index in 2..=16 {
        let key = if log_index % 2 == 0 { "charge-1" } else { "charge-2" };
        let reported = json!({"stage": "completed", "resource": "svc/a", "idempotency_key": key});
        let large = || applied(log_index, Request::JournalHead("x".repeat(1 << 20)));
        journal.record(if log_index % 3 == 2 { receipt(log_index, &reported) } else { large() });
    }
    wait(&journal, |progress| progress.log_index >= 16);
    let (view, saved) = (view(&journal), lookups(directory.path()));
    assert!(saved.len() > 1, "{saved:?}");
    // This index is valid but has no entry for the key.
    let mut old = SegmentIndex::default();
    old.add(0, []);
    old.save(directory.path(), saved[0].trim_end_matches(".idx").parse().unwrap()).unwrap();
    let page = |after, before| {
        let about = RecordFilter { key: Some("charge-1".to_owned()), ..RecordFilter::default() };
        let question = JournalQuery { tenant: "default".parse().unwrap(), about, after, limit: 2 };
        let found =
            runtime().block_on(view.clone().search(move |search| search.find_backwards(&question, before)));
        found.unwrap().into_iter().map(|record| record.seq).collect::<Vec<_>>()
    };
    assert_eq!(
        [page(0, u64::MAX), page(0, 8), page(8, 15), page(0, 2)],
        [vec![14, 8], vec![2], vec![14], vec![]]
    );
    journal.close();
}

/// Simulates finding `segments` segments without an index.
fn lose(segments: usize, search: &Search) -> Result<(), FindError> {
    (0..segments).try_for_each(|_| search.load_or_rebuild(|| None, || Ok(())))
}

#[test]
fn other_searches_fail_fast_only_during_a_background_rebuild() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    journal.record(entry(1));
    wait(&journal, |progress| progress.log_index >= 1);
    let (view, runtime) = (view(&journal), runtime());
    let ask = |runtime: &Runtime, segments| {
        runtime.block_on(view.clone().search(move |search| lose(segments, search)))
    };
    ask(&runtime, MAX_INLINE_REBUILDS).unwrap();
    let (end, ended) = mpsc::channel::<()>();
    let long = view.clone().search(move |search| {
        lose(MAX_INLINE_REBUILDS + 1, search)?;
        ended.recv().unwrap_err();
        // Worst case: the rebuild panics.
        panic!("this search ends without a word")
    });
    assert!(matches!(runtime.block_on(long) as Result<(), _>, Err(FindError::Rebuilding)));
    assert!(matches!(ask(&runtime, 1), Err(FindError::Rebuilding)));
    drop(end);
    drop(runtime);
    ask(&self::runtime(), MAX_INLINE_REBUILDS).unwrap();
    journal.close();
}

#[test]
fn latest_writes_skip_rejections_replays_and_resent_receipts() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    journal.record(entry(1));
    let versioned = json!({"stage": "completed", "resource": "svc/a", "resulting_etag": "41",
        "idempotency_key": "k", "request_id": "r"});
    let change = json!({"resource": "svc/a", "kind": "edited", "columns": ["a.total"]});
    let receipts = [
        versioned.clone(),
        versioned,
        json!({"stage": "completed", "resource": "svc/a"}),
        json!({"stage": "completed", "resource": "svc/b", "resulting_etag": "7", "changes": [change]}),
        json!({"stage": "completed", "resource": "svc/a", "to_state": "failed"}),
        json!({"stage": "replayed", "resource": "svc/a", "resulting_etag": "41"}),
        json!({"stage": "rejected", "resource": "svc/a"}),
    ];
    (2..).zip(&receipts).for_each(|(log_index, reported)| journal.record(receipt(log_index, reported)));
    wait(&journal, |progress| progress.log_index >= 8);

    let latest = |tenant: &'static str, limit| {
        let search = view(&journal).search(move |search| {
            search.latest_writes(&tenant.parse().unwrap(), &"svc/a".parse().unwrap(), limit)
        });
        let writes = runtime().block_on(search).unwrap();
        let shapes = writes.items.iter().map(|write| (write.change.is_some(), write.version.is_some()));
        (Vec::from_iter(shapes), writes.is_truncated)
    };
    assert_eq!(latest("default", 10), (vec![(true, false), (false, false), (false, true)], false));
    assert_eq!(latest("default", 1), (vec![(true, false)], true));
    assert_eq!(latest("other", 10), (Vec::new(), false));
    journal.close();
}

#[test]
fn event_search_rebuilds_an_index_without_events() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    journal.record(entry(1));
    journal.record(of_the_run(2));
    journal.record(receipt(3, &json!({"stage": "completed", "resource": "svc/a"})));
    (4..=10)
        .for_each(|log_index| journal.record(applied(log_index, Request::JournalHead("x".repeat(1 << 20)))));
    wait(&journal, |progress| progress.log_index >= 10);

    let view = view(&journal);
    let mut outdated = SegmentIndex::default();
    outdated.add(0, [u64::from_be_bytes(*b"has keys")]);
    outdated.save(directory.path(), view.segments[0].number).unwrap();

    let about = RecordFilter { event: Some("target.receipt".to_owned()), ..RecordFilter::default() };
    let question = JournalQuery { tenant: "default".parse().unwrap(), about, after: 0, limit: 10 };
    let found = runtime().block_on(view.search(move |search| search.find(&question))).unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|record| record.event.as_str())), ["target.receipt"]);
    journal.close();
}
