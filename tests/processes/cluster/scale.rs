//! Leases at scale: all are held while their run sends heartbeats, expire when it stops, and survive a
//! restart.
//!
//! The default count is small; see `bench/README.md` for large runs. No assertion depends on
//! machine load.
use crate::harness::{
    cluster::{Cluster, acquire, exclusive},
    until,
};
use futures_util::{StreamExt, stream};
use ringfence_client::{Client, Follow};
use ringfence_protocol::{
    LeaseId, RunId,
    api::{Happening, Heartbeat, WatchEvent},
    problem::EndReason,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::timeout,
};

/// Number of runs that acquire leases concurrently.
const FILLING: usize = 64;

/// Returns the number in an environment variable, or `default`.
fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

fn leases() -> u64 {
    number("RINGFENCE_LEASES", 2000)
}

/// A run with its leases, all renewed by one heartbeat.
struct Holder {
    client: Client,
    run: RunId,
    leases: Vec<LeaseId>,
    /// The holder's estimate of when its leases expire without another heartbeat.
    alive_until: Instant,
}

impl Holder {
    async fn begin(base: &Client, name: u64, count: u64, ttl_ms: u64) -> Self {
        let body = serde_json::from_value(serde_json::json!({"name": "one of many"})).unwrap();
        let run = base.api().create_run(&body, None).await.unwrap().body;
        let client = base.with_token(run.token.as_deref().unwrap()).unwrap();
        let mut leases = Vec::new();
        let mut alive_until = Instant::now();
        for number in 0..count {
            let sent = Instant::now();
            let request = exclusive(&format!("scale/{name}-{number}"), ttl_ms);
            let lease = client.api().acquire(&request, None).await.unwrap().body;
            alive_until = sent + Duration::from_millis(lease.expires_in_ms);
            leases.push(lease.id);
        }
        Self { client, run: run.id, leases, alive_until }
    }

    /// Renews all leases three times per TTL until stopped.
    async fn live(mut self, ttl_ms: u64, mut stop: watch::Receiver<bool>) -> Self {
        let mut next = Instant::now();
        while !*stop.borrow_and_update() {
            let sent = Instant::now();
            let beat = self.client.heartbeat(self.run, &Heartbeat::default()).await.unwrap().body;
            assert!(beat.ended.is_empty(), "lost {:?}", beat.ended);
            assert_eq!(beat.renewed.len(), self.leases.len());
            let shortest = beat.renewed.iter().map(|lease| lease.expires_in_ms).min().unwrap();
            self.alive_until = sent + Duration::from_millis(shortest);
            next = (next + Duration::from_millis(ttl_ms / 3)).max(Instant::now());
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => (),
                // The sender outlives the runs.
                _ = stop.changed() => (),
            }
        }
        self
    }
}

async fn fill(cluster: &Cluster, runs: u64, count: u64, ttl_ms: u64) -> Vec<Holder> {
    let base = cluster.client(&cluster.orchestrator);
    let holders = stream::iter(0..runs).map(|name| Holder::begin(&base, name, count / runs, ttl_ms));
    holders.buffer_unordered(FILLING).collect().await
}

fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    sorted[(sorted.len() - 1) * percent / 100]
}

/// Returns the sorted acquire latencies of an unrelated client.
async fn bystander(client: Client, lasts: Duration) -> Vec<Duration> {
    let (begun, mut times) = (Instant::now(), Vec::new());
    while begun.elapsed() < lasts {
        let sent = Instant::now();
        let lease = client.api().acquire(&exclusive("svc/bystander", 10_000), None).await.unwrap().body;
        times.push(sent.elapsed());
        client.api().release(lease.id).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    times.sort_unstable();
    times
}

/// Returns the arrival times of the expiry events for `count` leases.
async fn ends(mut follow: Follow<WatchEvent>, count: usize) -> BTreeMap<LeaseId, Instant> {
    let mut ended = BTreeMap::new();
    while ended.len() < count {
        for event in follow.next().await.unwrap().events {
            if let Happening::Ended { lease, reason: EndReason::Expired, .. } = event.what {
                ended.insert(lease, Instant::now());
            }
        }
    }
    ended
}

#[tokio::test]
async fn leases_survive_on_heartbeats_and_expire_together_when_they_stop() {
    let (count, ttl_ms) = (leases(), 10_000);
    let runs = (count / 100).max(10);
    let cluster = Cluster::start().await;
    let begun = Instant::now();
    let (silence, silent) = watch::channel(false);
    let (end, ended) = watch::channel(false);
    let mut beating = JoinSet::new();
    let base = cluster.client(&cluster.orchestrator);
    let gate = Arc::new(Semaphore::new(FILLING));
    // Each run drops its sender once it holds all its leases.
    let (filling, mut filled) = mpsc::channel::<()>(1);
    for name in 0..runs {
        let (base, gate, filling) = (base.clone(), Arc::clone(&gate), filling.clone());
        // One run in ten keeps sending heartbeats.
        let stop = if name % 10 == 0 { ended.clone() } else { silent.clone() };
        beating.spawn(async move {
            let turn = gate.acquire_owned().await.unwrap();
            let holder = Holder::begin(&base, name, count / runs, ttl_ms).await;
            drop((turn, filling));
            (name % 10 == 0, holder.live(ttl_ms, stop).await)
        });
    }
    drop(filling);
    assert_eq!(filled.recv().await, None);
    println!("{count} leases of {runs} runs after {:?}", begun.elapsed());

    let (_, other) = cluster.run().await;
    let times = bystander(other, Duration::from_secs(number("RINGFENCE_LOAD_SECONDS", 12))).await;
    let [median, late, longest] = [50, 99, 100].map(|percent| percentile(&times, percent));
    println!("{} acquires of somebody else: p50 {median:?}, p99 {late:?}, longest {longest:?}", times.len());
    println!("memory of the nodes, KiB: {:?}", [1, 2, 3].map(|id| cluster.memory_kib(id)));

    let mut follow = cluster.client(&cluster.orchestrator).watch(None, None);
    assert!(follow.next().await.unwrap().events.is_empty());
    silence.send_replace(true);
    let mut fallen_silent = BTreeMap::new();
    while fallen_silent.len() < usize::try_from(runs / 10 * 9 * (count / runs)).unwrap() {
        let (goes_on, holder) = beating.join_next().await.unwrap().unwrap();
        assert!(!goes_on);
        fallen_silent.extend(holder.leases.iter().map(|lease| (*lease, holder.alive_until)));
    }
    let gone = timeout(Duration::from_secs(60), ends(follow, fallen_silent.len())).await.unwrap();
    let late = fallen_silent.iter().map(|(lease, until)| {
        let at = gone.get(lease).expect("only leases of silent runs end");
        at.checked_duration_since(*until).expect("none ends before its holder was told that it could")
    });
    println!("{} leases expired, the last one {:?} late", gone.len(), late.max().unwrap());

    end.send_replace(true);
    // The surviving runs checked their leases on each heartbeat.
    assert_eq!(beating.join_all().await.len() as u64, runs.div_ceil(10));
}

#[tokio::test]
async fn every_lease_survives_killing_all_nodes() {
    let count = leases();
    let mut cluster = Cluster::start().await;
    let before = [1, 2, 3].map(|id| cluster.memory_kib(id));
    let holders = fill(&cluster, (count / 1000).max(10), count, 3_600_000).await;
    let with = [1, 2, 3].map(|id| cluster.memory_kib(id));
    println!("memory of the nodes, KiB: {before:?} without leases, {with:?} with {count}");
    for id in 1..=3 {
        cluster.kill(id);
    }
    let begun = Instant::now();
    for id in 1..=3 {
        cluster.spawn(id, false);
    }
    for id in 1..=3 {
        let node = cluster.client_of(id, &cluster.orchestrator);
        until(async || node.readyz().await.ok()).await;
    }
    println!("all ready again after {:?}", begun.elapsed());
    println!("memory of the nodes, KiB: {:?}", [1, 2, 3].map(|id| cluster.memory_kib(id)));
    for holder in &holders {
        let kept = until(async || holder.client.api().run(holder.run).await.ok()).await.body.leases.unwrap();
        assert_eq!(kept.len(), holder.leases.len());
    }
    acquire(&holders[0].client, "svc/after", 1000).await;
}
