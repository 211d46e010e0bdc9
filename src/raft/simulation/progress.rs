//! Progress during a network fault. Once a majority has had working links among itself for five seconds, a client
//! that knows all nodes can write and read. Holders that keep renewing lose no lease at any time.
use super::{
    checker::Checker,
    client::{Client, acquisition},
    cluster::{Cluster, pause},
    link::Link,
    net::{SimulatedNetwork, directions},
    selected_seeds, simulate,
};
use crate::{
    raft::Consensus,
    simulated::{below, elapsed_ms},
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use ringfence_core::{Actor, ClientRequest, Reply, RequestKind};
use ringfence_protocol::LeaseId;
use std::{cell::Cell, collections::BTreeSet};

const RECOVERY_MS: u64 = 5000;
/// The deadline of a request that starts after the recovery. It is half the clients' default.
const DEADLINE_MS: u64 = 5000;
/// The clients' defaults.
const TTL_MS: u64 = 10_000;
const MARGIN_MS: u64 = 500;
/// Interval between the writes of a steady load.
const STEADY_MS: u64 = 40;

/// A client that knows all nodes, and fails over as the SDKs do.
struct Caller<'a> {
    client: &'a Client<'a>,
    lease: LeaseId,
    preferred: Cell<usize>,
}

impl<'a> Caller<'a> {
    async fn with_lease(client: &'a Client<'a>, number: usize, ttl_ms: u64) -> Self {
        let (reply, _) = client.send_request(acquisition(&format!("own/{number}"), ttl_ms)).await.unwrap();
        let Reply::Lease(granted) = reply.unwrap().reply else { panic!("the scope is free") };
        Self { client, lease: granted.lease.id, preferred: Cell::new(number) }
    }

    /// Turns to the next node after a failure or a quarter of the remaining time, while earlier tries continue.
    /// Returns the start of the try that succeeded.
    async fn call(&self, deadline_ms: u64, send: impl AsyncFn(&Consensus) -> bool) -> Option<u64> {
        let nodes = self.client.cluster.running();
        let start = async |node: usize, sent_ms: u64| {
            let is_done = send(&nodes[node % nodes.len()]).await;
            pause(if is_done { 0 } else { 50 }).await;
            is_done.then_some((node, sent_ms))
        };
        let mut in_flight = FuturesUnordered::new();
        for node in self.preferred.get().. {
            let left_ms = deadline_ms.checked_sub(elapsed_ms()).filter(|left_ms| *left_ms > 0)?;
            in_flight.push(start(node, elapsed_ms()));
            tokio::select! {
                biased;
                ended = in_flight.next() => if let Some((node, sent_ms)) = ended.flatten() {
                    self.preferred.set(node);
                    return Some(sent_ms);
                },
                () = pause((left_ms / 4).max(50).min(left_ms)) => {}
            }
        }
        None
    }

    async fn renew(&self, deadline_ms: u64) -> Option<u64> {
        let Client { judge, actor, .. } = self.client;
        self.call(deadline_ms, async |node| {
            let operation = RequestKind::Renew { lease: self.lease, progress: None };
            let request =
                ClientRequest { actor: *actor, key: None, operation, request_id: None, lookup: None };
            let Ok((reply, index)) = node.propose(request).await else { return false };
            judge.expect(reply.is_ok(), || format!("a renewal was rejected: {reply:?}"));
            judge.record_acknowledged(index);
            true
        })
        .await
    }

    async fn read(&self, deadline_ms: u64) -> Option<u64> {
        let (judge, acknowledged) = (self.client.judge, self.client.judge.acknowledged());
        self.call(deadline_ms, async |node| {
            let Ok(point) = node.read_point().await else { return false };
            judge.expect(point.index >= acknowledged, || format!("a read does not see {acknowledged}"));
            true
        })
        .await
    }
}

/// Renews a lease after each third of its TTL.
async fn hold(client: &Client<'_>, number: usize) {
    pause(below(TTL_MS / 3)).await;
    let mut renewed_ms = elapsed_ms();
    let holder = Caller::with_lease(client, number, TTL_MS).await;
    loop {
        pause((renewed_ms + TTL_MS / 3).saturating_sub(elapsed_ms())).await;
        let renewed = holder.renew(renewed_ms + TTL_MS - MARGIN_MS).await;
        client
            .judge
            .expect(renewed.is_some(), || format!("no progress: a holder last renewed at {renewed_ms} ms"));
        renewed_ms = renewed.unwrap_or_default();
    }
}

/// Starts requests at a fixed rate, however long they take.
async fn apply_steady_load(caller: &Caller<'_>) {
    let arrivals = futures_util::stream::repeat(()).then(|()| pause(STEADY_MS));
    let load = arrivals.for_each_concurrent(64, async |()| {
        let deadline_ms = elapsed_ms() + 2 * DEADLINE_MS;
        if below(4) == 0 {
            caller.read(deadline_ms).await
        } else {
            caller.renew(deadline_ms).await
        };
    });
    load.await;
}

/// Draws a majority with working links, usually without the leader, and the faults of all other directions.
fn inject_fault(cluster: &Cluster, nodes: u64) {
    let leader = cluster.leader().map(|leader| leader.status().node);
    let (excluded, mut majority) = (leader.filter(|_| below(4) > 0), BTreeSet::new());
    while majority.len() as u64 <= nodes / 2 {
        majority.extend(Some(1 + below(nodes)).filter(|node| Some(*node) != excluded));
    }
    println!("at {} ms, the leader is {leader:?} and the majority is {majority:?}", elapsed_ms());

    // If each direction always had its own kind of fault, the worst kind would hide the others.
    let common_kind = (below(3) > 0).then(|| below(5));
    cluster.wires.heal();
    for (from, to) in directions(nodes) {
        let (mut link, mut is_cut) = (Link::draw_working(), false);
        if !(majority.contains(&from) && majority.contains(&to)) {
            match common_kind.unwrap_or_else(|| below(6)) {
                0 => link.delay_ms = 150 + below(200 << below(4)),
                1 => link.loss_per_mille = 10 + below(500),
                2 => link.bytes_per_second = 500 << below(6),
                3 => is_cut = below(2) == 0,
                4 => is_cut = majority.contains(&from),
                _ => {}
            }
        }
        println!("  {from} to {to}: {link:?}, cut: {is_cut}");
        cluster.wires.set_link(from, to, link);
        if is_cut {
            cluster.wires.partition(from, to);
        }
    }
}

async fn check_during_faults(probe: &Caller<'_>, nodes: u64) {
    let Client { cluster, judge, .. } = probe.client;
    // The holders acquire their leases first.
    pause(TTL_MS / 3 + 500).await;
    for _ in 0..2 {
        inject_fault(cluster, nodes);
        pause(RECOVERY_MS).await;
        for _ in 0..3 {
            let deadline_ms = elapsed_ms() + DEADLINE_MS;
            let (written, read) = tokio::join!(biased; probe.renew(deadline_ms), probe.read(deadline_ms));
            judge.expect(written.and(read).is_some(), || {
                format!("no progress: write {written:?}, read {read:?}")
            });
            pause(1000).await;
        }
    }
}

/// Any four consecutive seeds cover three and five nodes, each with a sparse and a steady load.
fn run(seed: u64) {
    let (nodes, is_steady) = (3 + seed % 2 * 2, seed % 4 >= 2);
    simulate(seed, async |directory, tasks| {
        let judge = Checker::of_test(seed, "simulation::progress::seeds");
        let cluster = Cluster::form(directory, SimulatedNetwork::new(tasks.clone()), nodes, 100_000).await;
        let mut client = Client { cluster: &cluster, judge: &judge, actor: Actor::Operator };
        client.create_run().await;
        let probe = Caller::with_lease(&client, 3, 60 * TTL_MS).await;
        let load = Caller::with_lease(&client, 4, 60 * TTL_MS).await;
        tokio::select! {
            biased;
            () = check_during_faults(&probe, nodes) => {}
            _ = join_all((0..3).map(|number| hold(&client, number))) => {}
            () = apply_steady_load(&load), if is_steady => {}
        }

        cluster.wires.set_round_trip(nodes, 2);
        cluster.heal(&judge).await;
        judge.finish(&cluster);
    });
}

#[test]
fn seeds() {
    let fails = |seed: &u64| std::thread::scope(|scope| scope.spawn(|| run(*seed)).join().is_err());
    let failed: Vec<_> = selected_seeds(0..4).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
