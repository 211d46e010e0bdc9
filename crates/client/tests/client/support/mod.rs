//! A fake cluster with an accurate lease table and scripted faults.
mod clock;
mod cluster;
mod memory;
pub(crate) mod polled;
mod queue;
pub(crate) mod serving;
mod table;
pub(crate) mod tcp;

pub(crate) use clock::FakeClock;
pub(crate) use cluster::{Act, Cluster, What};
pub(crate) use memory::Memory;

use ringfence_client::{Client, ClientBuilder, Hold, KeepAlive, LeaseView, RunHandle};
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{AcquireLease, WriteSetEntry},
};
use std::{sync::Arc, time::Duration};

/// Three in-memory nodes and a client on the fake clock. Requires tokio's paused time.
pub(crate) struct World {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) clock: Arc<FakeClock>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) client: Client,
}

pub(crate) fn world() -> World {
    let cluster = Cluster::new();
    let clock = Arc::new(FakeClock::new());
    let memory = Arc::new(Memory::new(cluster.clone()));
    let client = client(&clock, &memory).build().unwrap();
    World { cluster, clock, memory, client }
}

fn client(clock: &Arc<FakeClock>, memory: &Arc<Memory>) -> ClientBuilder {
    Client::builder()
        .nodes(["http://node-0", "http://node-1", "http://node-2"])
        .token("secret")
        .clock(clock.clone())
        .transport(memory.clone())
}

impl World {
    pub(crate) async fn run(&self) -> RunHandle {
        self.client.start_run("work").await.unwrap()
    }

    /// Creates another client with a shorter deadline.
    pub(crate) fn client_with(&self, deadline: Duration) -> Client {
        client(&self.clock, &self.memory).deadline(deadline).build().unwrap()
    }
}

pub(crate) fn lease_spec(scope: &str, ttl_ms: u64) -> AcquireLease {
    let entry = serde_json::json!({"scope": scope, "mode": "exclusive"});
    let entry: WriteSetEntry = serde_json::from_value(entry).unwrap();
    let mut request = AcquireLease::new(vec![entry]);
    request.ttl_ms = Some(ttl_ms);
    request
}

/// Builds an acquire request that waits in the queue.
pub(crate) fn patient(scope: &str, ttl_ms: u64, wait_ms: u64) -> AcquireLease {
    let mut request = lease_spec(scope, ttl_ms);
    request.wait_ms = Some(wait_ms);
    request
}

pub(crate) fn hold_of(spec: AcquireLease) -> Hold {
    Hold::of(spec, KeepAlive::default()).unwrap()
}

pub(crate) fn hold(scope: &str, ttl_ms: u64) -> Hold {
    Hold::of(lease_spec(scope, ttl_ms), KeepAlive::default()).unwrap()
}

pub(crate) fn hold_renewing(scope: &str, ttl_ms: u64, renew_ms: u64) -> Hold {
    let renew_every = Some(Duration::from_millis(renew_ms));
    Hold::of(lease_spec(scope, ttl_ms), KeepAlive { renew_every, ..KeepAlive::default() }).unwrap()
}

pub(crate) fn problem(code: ErrorCode) -> Act {
    Act::Refuse(Box::new(Problem::new(code, "as the script says")))
}

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Asserts that a lease the client considers usable is held on the cluster. Used with `while_watching`.
pub(crate) fn assert_honest(cluster: &Cluster, view: &LeaseView) {
    if view.check().is_ok() {
        assert!(cluster.is_held(view.id()), "{} is used, but over at the cluster", view.id());
    }
}
