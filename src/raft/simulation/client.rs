//! Simulated clients that compete for a few scopes through randomly chosen nodes.
use super::{
    checker::{Checker, HeldLease},
    cluster::{Cluster, REQUEST_TIMEOUT, pause},
};
use crate::{
    ids,
    raft::Unavailable,
    simulated::{below, elapsed_ms, record_event},
};
use ringfence_core::{Actor, ClientRequest, Refusal, Reply, RequestKey, RequestKind, Success, Terms};
use ringfence_protocol::{
    LeaseId, Mode, RunId, TokenId,
    api::{Actions, Authority, WriteSetEntry},
};
use std::collections::BTreeMap;
use tokio::time::timeout;

const SCOPES: [&str; 2] = ["svc/a", "svc/b"];
/// Maximum number of tries for a request with an unknown outcome.
const MAX_TRIES: u32 = 12;

pub(super) struct Client<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) judge: &'a Checker,
    pub(super) actor: Actor,
}

pub(super) fn acquisition(scope: &str, ttl_ms: u64) -> RequestKind {
    let entry = WriteSetEntry {
        scope: scope.parse().expect("a scope"),
        mode: Mode::Exclusive,
        actions: Actions::ANY,
    };
    RequestKind::Acquire {
        id: LeaseId::from_bits(ids::ulid_bits()),
        run: None,
        write_set: vec![entry],
        terms: Terms::ttl(ttl_ms),
        attributes: Default::default(),
        break_glass: None,
    }
}

impl Client<'_> {
    /// Sends a request to random nodes, retrying with the same idempotency key. Returns `None` if the outcome
    /// stays unknown.
    pub(super) async fn send_request(
        &self,
        operation: RequestKind,
    ) -> Option<(Result<Success, Refusal>, u64)> {
        let key = RequestKey { key: format!("{:x}", ids::ulid_bits()), fingerprint: [1; 32] };
        let request =
            ClientRequest { actor: self.actor, key: Some(key), operation, request_id: None, lookup: None };
        for _ in 0..MAX_TRIES {
            let response = match self.cluster.any() {
                Some(node) => timeout(REQUEST_TIMEOUT, node.propose(request.clone())).await,
                None => Ok(Err(Unavailable::NoLeader)),
            };
            // Requests cannot be processed before the genesis command.
            if let Ok(Ok((reply, index))) = response
                && !matches!(reply, Err(Refusal::NotReady))
            {
                record_event((index, reply.is_ok()));
                self.judge.record_acknowledged(index);
                return Some((reply, index));
            }
            pause(20 + below(80)).await;
        }
        None
    }

    /// Creates a token and a run for this client.
    pub(super) async fn create_run(&mut self) {
        let token = TokenId::from_bits(ids::ulid_bits());
        let operation = RequestKind::CreateToken {
            id: token,
            tenant: Some("default".parse().expect("a name")),
            role: ringfence_protocol::Role::Orchestrator.into(),
            name: "planner".parse().expect("a name"),
            secret_hash: ids::secret_bytes(),
        };
        self.send_request(operation)
            .await
            .expect("no faults have been injected yet")
            .0
            .expect("the operator can create tokens");
        self.actor = Actor::Token(token);
        let run = RunId::from_bits(ids::ulid_bits());
        let operation = RequestKind::CreateRun {
            id: run,
            name: "simulated".parse().expect("a name"),
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::Write,
            lifetime_ms: 3_600_000,
        };
        self.send_request(operation)
            .await
            .expect("no faults have been injected yet")
            .0
            .expect("an orchestrator can create runs");
        self.actor = Actor::Run(run);
    }

    /// Acquires, holds and releases leases until the simulation ends.
    pub(super) async fn work(&self, is_over: impl Fn() -> bool) {
        while !is_over() {
            if let Some(held) = self.acquire().await {
                let held = self.hold(held).await;
                self.judge.record_end(held);
            }
            pause(below(60)).await;
        }
    }

    pub(super) async fn acquire(&self) -> Option<HeldLease> {
        let scope = if below(2) == 0 { SCOPES[0] } else { SCOPES[1] };
        let (asked_ms, ttl_ms) = (elapsed_ms(), 1000 + below(2000));
        let (reply, index) = self.send_request(acquisition(scope, ttl_ms)).await?;
        let Ok(Success { reply: Reply::Lease(granted), replayed }) = reply else { return None };
        let held = HeldLease {
            lease: granted.lease.id,
            fence: granted.lease.fence.expect("a held lease has a fence"),
            scope,
            ttl_ms,
            from_ms: elapsed_ms(),
            until_ms: asked_ms + ttl_ms,
        };
        self.judge.record_grant(&held, (!replayed).then_some(index));
        Some(held)
    }

    /// Reads and renews the lease for a while, then releases or abandons it.
    async fn hold(&self, mut held: HeldLease) -> HeldLease {
        while held.until_ms > elapsed_ms() {
            match below(8) {
                0..=2 => self.read(&held).await,
                3 | 4 => {
                    let asked_ms = elapsed_ms();
                    let renewal =
                        self.send_request(RequestKind::Renew { lease: held.lease, progress: None }).await;
                    match renewal {
                        Some((Ok(_), _)) => held.until_ms = held.until_ms.max(asked_ms + held.ttl_ms),
                        Some((Err(refusal), _)) => {
                            let late = elapsed_ms() >= held.until_ms;
                            self.judge.expect(late, || format!("{held:?} is not renewed: {refusal:?}"));
                        }
                        None => {}
                    }
                }
                5 => {
                    held.until_ms = held.until_ms.min(elapsed_ms().max(held.from_ms));
                    self.send_request(RequestKind::Release { lease: held.lease }).await;
                }
                6 if below(4) == 0 => return held,
                _ => pause(below(200)).await,
            }
        }
        held
    }

    async fn read(&self, held: &HeldLease) {
        let Some(node) = self.cluster.any() else { return pause(20).await };
        let acknowledged = self.judge.acknowledged();
        match timeout(REQUEST_TIMEOUT, node.read_point()).await {
            Ok(Ok(point)) => node.read(|state, _| self.judge.check_read(acknowledged, point, state, held)),
            Ok(Err(_)) | Err(_) => pause(20).await,
        }
    }
}
