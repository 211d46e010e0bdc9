//! Tests of archive queries, index recovery and retention, without a cluster.
use super::{Archive, ArchiveBatch, ArchiveQuery, FindError};
use crate::audit::{Journal, JournalConfig, StartPosition};
use ringfence_audit::{AuditKey, Origin};
use ringfence_core::{Archived, OperationFilter};
use ringfence_protocol::{
    Fingerprint, OperationId, OperationState, RunId, Tenant,
    api::Operation,
    id::{ClusterId, Incarnation},
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    fs,
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

const ORIGIN: Origin = Origin { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
/// Timeout for an expected state. Generous, because test machines can be heavily loaded.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Enough large operations to fill several segments.
const MANY: u64 = 1500;
const LARGE: usize = 8000;
/// A typical size in bytes.
const SMALL: usize = 100;
const RUNS: u64 = 20;

fn tenant(number: u64) -> Tenant {
    if number.is_multiple_of(10) { "other" } else { "default" }.parse().unwrap()
}

/// Returns IDs that are not monotonic in `number`, since operations finish out of order.
fn id(number: u64) -> OperationId {
    OperationId::from_bits(u128::from(number ^ 3) << 64)
}

fn operation(number: u64, bytes: usize) -> Operation {
    let state = if number.is_multiple_of(7) { "failed" } else { "succeeded" };
    let resource = format!("ticket/{}", number / 2);
    let command = json!({"title": format!("the title of ticket {number}"), "body": "x".repeat(bytes)});
    let fingerprint =
        Fingerprint::of(&tenant(number), &resource.parse().unwrap(), &"create".parse().unwrap(), &command);
    serde_json::from_value(json!({
        "id": id(number), "outcome": null, "state": state, "fingerprint": fingerprint, "approval": null,
        "key": format!("key-{number}"), "tenant": tenant(number), "resource": resource, "action": "create",
        "command": command, "expected_version": null, "business_key": format!("event-{number}"), "steps": [],
        "step_keys": [], "undoes": null, "created_by": "orchestrator:planner",
        "run": RunId::from_bits((number % RUNS).into()), "lease": null, "executor": null,
        "result": {"status": 201, "reference": format!("T-{number}")}, "detail": null, "evidence": null,
        "resolved_by": null, "created_at": "2026-01-01T00:00:00.000Z", "started_at": null,
        "ended_at": "2026-01-01T00:00:01.000Z",
    }))
    .unwrap()
}

fn open(directory: &Path, applied: u64) -> Archive {
    let config = JournalConfig { key: AuditKey::new([5; 32]), keep: None };
    let start = (applied > 0).then_some(StartPosition { origin: ORIGIN, applied });
    Archive::new(Journal::open(directory, config, start).unwrap())
}

/// Archives one operation per log entry and waits until all are readable.
async fn add(archive: &Archive, numbers: Range<u64>, bytes: usize) {
    if numbers.start == 1 {
        archive.journal().prepare_snapshot_install(ORIGIN, 0).await.unwrap();
    }
    for first in numbers.clone().step_by(1000) {
        let last = numbers.end.min(first + 1000) - 1;
        for number in first..=last {
            let operations =
                vec![ringfence_core::ArchiveRecord::Operation(ringfence_core::ArchivedOperation {
                    operation: Arc::new(operation(number, bytes)),
                    entry: None,
                })];
            archive.journal().archive(ArchiveBatch { log_index: number, operations, forgotten: 0 });
        }
        let mut progress = archive.journal().progress();
        let written = progress.wait_for(|progress| progress.size >= last);
        tokio::time::timeout(WAIT_TIMEOUT, written).await.unwrap().unwrap();
    }
}

fn wanted(filter: OperationFilter, numbers: Range<u64>) -> ArchiveQuery {
    ArchiveQuery { tenant: tenant(1), filter, numbers, cutoff_ms: 0, after: None, limit: 100 }
}

/// Collects all pages of a query.
async fn pages(archive: &Archive, mut wanted: ArchiveQuery) -> Vec<OperationId> {
    let mut ids = Vec::new();
    loop {
        let page = archive.find(wanted.clone()).await.unwrap();
        ids.extend(page.iter().map(|operation| operation.id));
        if page.len() < wanted.limit {
            return ids;
        }
        wanted.after = ids.last().copied();
    }
}

/// Computes the expected result by a full scan.
fn expected(all: &[Operation], filter: &OperationFilter) -> Vec<OperationId> {
    let found = all.iter().filter(|operation| operation.tenant == tenant(1) && filter.matches(operation));
    let ids = found.map(|operation| operation.id).collect::<BTreeSet<_>>().into_iter();
    if filter.newest_first { ids.rev().collect() } else { ids.collect() }
}

fn filters() -> Vec<OperationFilter> {
    let any = OperationFilter::default;
    let (run, failed) = (Some(RunId::from_bits(7)), Some(OperationState::Failed));
    let resource = "ticket/603".parse().ok();
    vec![
        any(),
        OperationFilter { state: failed, ..any() },
        OperationFilter { run, ..any() },
        OperationFilter { newest_first: true, ..any() },
        OperationFilter { run, state: failed, newest_first: true, ..any() },
        OperationFilter { run, state: failed, ..any() },
        OperationFilter { resource: resource.clone(), ..any() },
        OperationFilter { run, resource, ..any() },
        OperationFilter { business_key: "event-1499".parse().ok(), ..any() },
        OperationFilter { business_key: "event-10".parse().ok(), ..any() },
    ]
}

#[tokio::test]
async fn every_filter_returns_matching_operations_in_id_order() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path(), 0);
    add(&archive, 1..MANY, LARGE).await;
    let has_more_than_one_segment = directory.path().join("0000000000000002.wal").exists();
    assert!(has_more_than_one_segment);
    // Also test a range that excludes expired operations and those archived after the query began.
    for numbers in [1..MANY, 500..MANY - 500] {
        let all: Vec<_> = numbers.clone().map(|number| operation(number, LARGE)).collect();
        for filter in filters() {
            let found = pages(&archive, wanted(filter.clone(), numbers.clone())).await;
            assert_eq!(found, expected(&all, &filter), "{filter:?}");
        }
    }
    let place =
        |number| Archived { operation: id(number), number, state: OperationState::Succeeded, outcome: None };
    assert_eq!(archive.read(place(77)).await.unwrap(), Some(operation(77, LARGE)));
    let other = Archived { operation: id(78), ..place(77) };
    assert_eq!(archive.read(other).await.unwrap(), None, "another one has this number");
}

#[tokio::test]
async fn lost_or_corrupt_index_is_rebuilt_with_the_same_results() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path(), 0);
    add(&archive, 1..MANY, LARGE).await;
    let filter = OperationFilter { state: Some(OperationState::Failed), ..OperationFilter::default() };
    let asked = wanted(filter.clone(), 1..MANY);
    let found = pages(&archive, asked.clone()).await;
    archive.journal().sync_for_snapshot().await.unwrap();
    archive.journal().close();
    let index = directory.path().join("0000000000000001.ops");
    let good = fs::read(&index).unwrap();
    let mut corrupt = good.clone();
    corrupt[good.len() / 2] ^= 1;
    for bad in [Some(corrupt), Some(good[..good.len() / 2].to_vec()), None] {
        match bad {
            Some(bad) => fs::write(&index, bad).unwrap(),
            None => fs::remove_file(&index).unwrap(),
        }
        let archive = open(directory.path(), MANY - 1);
        assert_eq!(pages(&archive, asked.clone()).await, found);
        assert_eq!(fs::read(&index).unwrap(), good);
        archive.journal().close();
    }
    // A running process detects only the loss of the file.
    let archive = open(directory.path(), MANY - 1);
    pages(&archive, asked.clone()).await;
    fs::remove_file(&index).unwrap();
    assert!(matches!(archive.find(asked.clone()).await, Err(FindError::Rebuilding)));
    assert_eq!(pages(&archive, asked).await, found);
}

#[tokio::test]
async fn segments_are_removed_once_all_their_operations_expire() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path(), 0);
    add(&archive, 1..MANY, LARGE).await;
    let first = directory.path().join("0000000000000001.wal");
    let forget = |log_index, forgotten| {
        archive.journal().archive(ArchiveBatch { log_index, operations: Vec::new(), forgotten });
        archive.journal().sync_for_snapshot()
    };
    forget(MANY, 100).await.unwrap();
    forget(MANY + 1, 100).await.unwrap();
    assert!(first.exists());
    let reader = archive.journal().view();
    forget(MANY + 2, MANY - 10).await.unwrap();
    assert!(first.exists(), "somebody may be reading it");
    drop(reader);
    forget(MANY + 3, MANY - 10).await.unwrap();
    assert!(!first.exists());
    let all: Vec<_> = (MANY - 9..MANY).map(|number| operation(number, LARGE)).collect();
    let filter = OperationFilter::default();
    let found = pages(&archive, wanted(filter.clone(), MANY - 9..MANY)).await;
    assert_eq!(found, expected(&all, &filter));
}

/// Uses a few thousand operations by default. Set `RINGFENCE_OPERATIONS` to measure a larger archive.
#[tokio::test]
async fn every_filter_finds_an_operation_in_a_large_archive() {
    const TIMES: u32 = 100;
    let count: u64 = std::env::var("RINGFENCE_OPERATIONS").map_or(3000, |text| text.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path(), 0);
    let begun = Instant::now();
    add(&archive, 1..count + 1, SMALL).await;
    println!("{count} operations in the archive after {:?}", begun.elapsed());
    let number = count / 2 + 1;
    let sought = operation(number, SMALL);
    let any = OperationFilter::default;
    // Results are paginated, so start just before this operation.
    let before = Some(OperationId::from_bits(sought.id.bits() - 1));
    let questions = [
        ("state", OperationFilter { state: Some(sought.state), ..any() }, before),
        ("business key", OperationFilter { business_key: sought.business_key.clone(), ..any() }, None),
        ("resource", OperationFilter { resource: Some(sought.resource.clone()), ..any() }, before),
        ("run", OperationFilter { run: sought.run, ..any() }, before),
    ];
    let begun = Instant::now();
    while let Err(error) = archive.find(wanted(any(), 1..count + 1)).await {
        assert!(matches!(error, FindError::Rebuilding), "{error}");
        tokio::task::yield_now().await;
    }
    println!("the index, which the first question makes, took {:?}", begun.elapsed());
    let place = Archived { operation: sought.id, number, state: sought.state, outcome: None };
    let begun = Instant::now();
    for _ in 0..TIMES {
        assert_eq!(archive.read(place).await.unwrap().as_ref(), Some(&sought));
    }
    println!("found by id or key in {:?}", begun.elapsed() / TIMES);
    for (by, filter, after) in questions {
        let wanted =
            ArchiveQuery { tenant: sought.tenant.clone(), after, limit: 1, ..wanted(filter, 1..count + 1) };
        let begun = Instant::now();
        for _ in 0..TIMES {
            assert_eq!(archive.find(wanted.clone()).await.unwrap(), std::slice::from_ref(&sought), "{by}");
        }
        println!("found by {by} in {:?}", begun.elapsed() / TIMES);
    }
}

/// Archives 100 operations through the state machine. Operation `n` ends at log time `n`.
async fn add_with_entries(archive: &Archive) {
    use ringfence_core::{OperationRequest, RequestKind, limits};
    use ringfence_testkit::world::{World, key};
    archive.journal().prepare_snapshot_install(ORIGIN, 0).await.unwrap();
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let fingerprint = operation(1, 0).fingerprint;
    for log_index in 1..=101 + limits::MAX_RECENT_OPERATIONS as u64 {
        let operations = world.tick(1).archived;
        archive.journal().archive(ArchiveBatch { log_index, operations, forgotten: 0 });
        let (id, approval) =
            (OperationId::from_bits(log_index.into()), ringfence_protocol::ApprovalId::from_bits(0));
        let spec = serde_json::from_value(json!({"resource": "a/b", "action": "c", "command": 1})).unwrap();
        let claim = OperationRequest::Claim { id, approval, fingerprint, spec };
        for (key, request) in
            [(Some(key(&id.to_string(), 0)), claim), (None, OperationRequest::Cancel { operation: id })]
        {
            world.ask(planner, key, RequestKind::Operation(Box::new(request))).reply.unwrap();
        }
    }
    archive.journal().sync_for_snapshot().await.unwrap();
}

#[tokio::test]
async fn the_cutoff_divides_entries_to_expire_from_operations_to_list() {
    let directory = tempfile::tempdir().unwrap();
    let archive = open(directory.path(), 0);
    add_with_entries(&archive).await;
    for cutoff_ms in [1, 2, 61, 100, 101] {
        let expired = archive.entries(1..101, cutoff_ms).await.unwrap();
        assert!(expired.iter().map(|entry| entry.ended_ms).eq(1..cutoff_ms));
        let listed =
            pages(&archive, ArchiveQuery { cutoff_ms, ..wanted(OperationFilter::default(), 1..101) }).await;
        assert!(listed.iter().map(|id| id.bits()).eq(u128::from(cutoff_ms)..101));
    }
    // Without its index, the archive must not report a key as unused.
    let lookup = archive.lookup(vec![OperationId::from_bits(1).into()], 1..2).await;
    assert!(matches!(lookup, Err(FindError::Rebuilding)));
}
