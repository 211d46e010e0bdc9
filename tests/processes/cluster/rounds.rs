//! Repeated restarts, node replacements and restores on one long-lived cluster. Each round continues from the
//! previous one. Set `RINGFENCE_ROUNDS=20` for twenty rounds.
use crate::{
    cluster::{
        members::take_in,
        restore::{begin_next_incarnation, take_backup},
        rounds_of,
    },
    harness::{
        cluster::{Cluster, acquire},
        until,
    },
};
use ringfence_client::Client;
use ringfence_protocol::{
    Fence,
    api::{Lease, LeaseState},
};
use std::time::Instant;

/// A cluster and its current members.
struct Operated {
    cluster: Cluster,
    members: Vec<u64>,
    /// The highest fence granted so far.
    highest: Option<Fence>,
}

impl Operated {
    /// Grants a lease with a greater fence than all before it.
    async fn grant(&mut self, client: &Client, scope: &str) -> Lease {
        let lease = acquire(client, scope, 3_600_000).await;
        assert!(lease.fence > self.highest, "{:?} after {:?}", lease.fence, self.highest);
        self.highest = lease.fence;
        lease
    }

    async fn restart_all(&mut self) {
        for id in self.members.clone() {
            self.cluster.terminate(id);
            self.cluster.spawn(id, false);
            let itself = self.cluster.client_of(id, &self.cluster.operator);
            until(async || itself.readyz().await.ok()).await;
        }
    }

    /// Replaces a dead node with an empty one.
    async fn exchange(&mut self, round: usize) {
        let victim = self.members.remove(round % self.members.len());
        self.cluster.kill(victim);
        let removed = self.cluster.ringfence(&["cluster", "remove", &victim.to_string()]).await;
        assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
        let newcomer = self.cluster.spawn_newcomer();
        take_in(&self.cluster, newcomer).await;
        self.members.push(newcomer);
    }

    /// Simulates the loss of all nodes: one restores from a backup, and the others join with empty data
    /// directories.
    async fn restore(&mut self, round: usize) {
        let file = take_backup(&self.cluster, &format!("{round}.backup")).await;
        for id in &self.members {
            self.cluster.kill(*id);
            self.cluster.wipe(*id);
        }
        begin_next_incarnation(&mut self.cluster, &file, self.members[0]).await;
        for id in &self.members[1..] {
            self.cluster.spawn(*id, false);
            take_in(&self.cluster, *id).await;
        }
    }
}

#[tokio::test]
async fn restarts_replacements_and_restores_keep_data_and_fence_order() {
    let cluster = Cluster::start().await;
    let mut operated = Operated { cluster, members: vec![1, 2, 3], highest: None };
    for round in 0..usize::try_from(rounds_of("RINGFENCE_ROUNDS", 1)).unwrap() {
        let begun = Instant::now();
        let (_, client) = operated.cluster.run().await;
        let lease = operated.grant(&client, "svc/first").await;
        operated.restart_all().await;
        operated.exchange(round).await;
        let kept = until(async || client.api().lease(lease.id).await.ok()).await.body;
        assert_eq!((kept.state, kept.fence), (LeaseState::Held, lease.fence));
        operated.grant(&client, "svc/second").await;
        let exchanged = begun.elapsed();
        operated.restore(round).await;
        println!("round {round}: exchanged after {exchanged:?}, restored after {:?}", begun.elapsed());
    }
    let (_, client) = operated.cluster.run().await;
    operated.grant(&client, "svc/last").await;
}
