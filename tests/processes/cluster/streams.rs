//! Streams on a real cluster: resuming from a revision on any node misses no event.
use crate::harness::{
    cluster::{Cluster, acquire, exclusive},
    until,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use ringfence_client::{Client, Follow, LeaseFilter, PageOf};
use ringfence_protocol::{
    ErrorCode, LeaseId,
    api::{Happening, LeaseState, WatchEvent},
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

const WORKERS: u64 = 4;
/// TTL of leases that must outlive the test.
const LONG_MS: u64 = 3_600_000;
const SHORT_MS: u64 = 1000;
/// Scope of the final lease, which indicates the end of the workload.
const LAST: &str = "stream/last";

/// Returns the duration of the workload.
fn load_time() -> Duration {
    let seconds = std::env::var("RINGFENCE_STREAM_SECONDS").ok();
    Duration::from_secs(seconds.map_or(6, |seconds| seconds.parse().unwrap()))
}

/// Acquires leases and releases them or lets them expire, until stopped.
async fn work(worker: u64, client: Client, stop: Arc<AtomicBool>) {
    let mut random = SmallRng::seed_from_u64(worker);
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let ttl_ms = if random.random_bool(0.3) { SHORT_MS } else { LONG_MS };
        let request = exclusive(&format!("stream/{worker}-{number}"), ttl_ms);
        let Ok(lease) = client.api().acquire(&request, None).await else { continue };
        if random.random_bool(0.6) {
            drop(client.api().release(lease.body.id).await);
        }
    }
}

/// Received events with their revisions.
type Record = Vec<(String, WatchEvent)>;

/// Reads the next message and returns whether the final event has arrived.
async fn read(follow: &mut Follow<WatchEvent>, record: &mut Record) -> bool {
    let batch = follow.next().await.unwrap();
    let revision = batch.revision.unwrap();
    let is_last = |event: &WatchEvent| matches!(&event.what, Happening::Granted { write_set, .. } if write_set[0].scope.as_str() == LAST);
    let last = batch.events.iter().any(is_last);
    record.extend(batch.events.into_iter().map(|event| (revision.clone(), event)));
    last
}

/// Reconnects to random nodes, resuming from the last revision each time.
async fn hop(nodes: Vec<Client>, mut revision: String, seed: u64) -> (Record, u32) {
    let mut random = SmallRng::seed_from_u64(seed);
    let (mut record, mut hops) = (Record::new(), 0);
    loop {
        let node = &nodes[random.random_range(0..nodes.len())];
        let mut follow = node.watch(None, Some(revision.clone()));
        let until = Instant::now() + Duration::from_millis(random.random_range(5..400));
        hops += 1;
        while let Ok(last) =
            timeout(until.saturating_duration_since(Instant::now()), read(&mut follow, &mut record)).await
        {
            if last {
                return (record, hops);
            }
        }
        revision = follow.state().borrow().revision.clone().unwrap();
    }
}

/// Reads the stream from a single node.
async fn stay(mut follow: Follow<WatchEvent>) -> Record {
    let connected_since = follow.state().borrow().since;
    let mut record = Record::new();
    while !read(&mut follow, &mut record).await {}
    let state = follow.state().borrow().clone();
    assert!(state.connected && state.since == connected_since, "it was disconnected: {state:?}");
    record
}

/// Reconstructs the set of held leases from the events.
fn held(record: &Record) -> BTreeSet<LeaseId> {
    let mut held = BTreeSet::new();
    for (_, event) in record {
        match &event.what {
            Happening::Granted { lease, .. } => assert!(held.insert(*lease), "{lease} was granted twice"),
            Happening::Ended { lease, .. } => assert!(held.remove(lease), "{lease} was not held"),
            Happening::Queued { .. } | Happening::LeftQueue { .. } | Happening::RunOver { .. } | _ => {}
        }
    }
    held
}

async fn held_in_state(client: &Client) -> Option<BTreeSet<LeaseId>> {
    let mut filter = LeaseFilter { state: Some(LeaseState::Held), ..LeaseFilter::default() };
    let mut held = BTreeSet::new();
    loop {
        let page = client.api().leases(&filter).await.ok()?.body;
        held.extend(page.items.iter().filter(|lease| lease.ttl_ms == LONG_MS).map(|lease| lease.id));
        let all_long = page.items.iter().all(|lease| lease.ttl_ms == LONG_MS);
        // The state keeps changing until the short leases have expired.
        all_long.then_some(())?;
        let Some(cursor) = page.next_cursor else { return Some(held) };
        filter.page = PageOf { limit: None, cursor: Some(cursor) };
    }
}

#[tokio::test]
async fn stream_resumed_on_any_node_misses_nothing_across_a_leader_kill() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let stays_at = (1..=3).find(|id| *id != leader).unwrap();
    let mut steady = cluster.client_of(stays_at, &cluster.orchestrator).watch(None, None);
    let begun = steady.next().await.unwrap();
    assert!(begun.events.is_empty());
    let begun_at = begun.revision.unwrap();
    let mut readers = JoinSet::new();
    readers.spawn(async { (stay(steady).await, 0) });
    for seed in 0..3 {
        let nodes = (1..=3).map(|id| cluster.client_of(id, &cluster.orchestrator)).collect();
        readers.spawn(hop(nodes, begun_at.clone(), seed));
    }
    let (stop, mut workers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for worker in 0..WORKERS {
        workers.spawn(work(worker, cluster.run().await.1, Arc::clone(&stop)));
    }
    tokio::time::sleep(load_time() / 3).await;
    cluster.kill(leader);
    tokio::time::sleep(load_time() / 3).await;
    cluster.spawn(leader, false);
    tokio::time::sleep(load_time() / 3).await;
    stop.store(true, Ordering::Relaxed);
    workers.join_all().await;
    let client = cluster.client(&cluster.orchestrator);
    let in_state = until(async || held_in_state(&client).await).await;
    let (_run, holder) = cluster.run().await;
    let last = acquire(&holder, LAST, LONG_MS).await;

    let all: Vec<_> = timeout(Duration::from_secs(60), readers.join_all()).await.unwrap();
    let hops: u32 = all.iter().map(|(_, hops)| hops).sum();
    let (record, _) = &all[0];
    println!("{} events, {hops} hops", record.len());
    assert!(record.len() > 50 && hops > 20, "{} events, {hops} hops", record.len());
    let expired =
        record.iter().any(|(_, event)| matches!(event.what, Happening::Ended { end_fence: Some(_), .. }));
    assert!(expired, "nothing expired");
    for (other, _) in &all[1..] {
        assert!(record == other, "one reader was told {} events, another {}", record.len(), other.len());
    }
    let expected: BTreeSet<_> = in_state.into_iter().chain([last.id]).collect();
    assert_eq!(held(record), expected);
}

#[tokio::test]
async fn restart_from_snapshot_reports_compaction_and_streams_later_events() {
    let mut cluster = Cluster::start_with_short_logs().await;
    let leader = cluster.leader().await;
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let mut steady = cluster.client_of(leader, &cluster.orchestrator).watch(None, None);
    let begun_at = steady.next().await.unwrap().revision.unwrap();
    let (_run, client) = cluster.run().await;
    for number in 0..300 {
        let lease = acquire(&client, &format!("stream/{number}"), LONG_MS).await;
        until(async || client.api().release(lease.id).await.ok()).await;
    }
    until(async || cluster.log(other).contains("wrote a snapshot").then_some(())).await;
    cluster.kill(other);
    cluster.spawn(other, false);
    let restarted = cluster.client_of(other, &cluster.orchestrator);
    until(async || restarted.readyz().await.ok()).await;
    acquire(&client, LAST, LONG_MS).await;
    let mut record = Record::new();
    while !read(&mut steady, &mut record).await {}

    let refused = restarted.watch(None, Some(begun_at)).next().await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::RevisionCompacted));
    let detail = &refused.problem().unwrap().detail;
    let oldest = detail.split(' ').next_back().unwrap().to_owned();
    let index = |revision: &str| revision.rsplit('-').next().unwrap().parse::<u64>().unwrap();
    let incarnation = oldest.rsplit_once('-').unwrap().0;
    let one_before = format!("{incarnation}-{}", index(&oldest) - 1);
    let early = restarted.watch(None, Some(one_before)).next().await;
    assert_eq!(early.err().and_then(|error| error.code()), Some(ErrorCode::RevisionCompacted));
    let mut from_oldest = restarted.watch(None, Some(oldest.clone()));
    let mut rest = Record::new();
    while !read(&mut from_oldest, &mut rest).await {}
    record.retain(|(revision, _)| index(revision) > index(&oldest));
    assert!(record == rest, "{} events against {}", record.len(), rest.len());
    assert!(!rest.is_empty());
}
