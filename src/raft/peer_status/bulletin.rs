//! Facts that only this node knows, and that its peers query on demand. They are neither stored nor replicated.
use super::problems::Sighting;
use super::refusals::{Refusals, Work};
use super::{
    others,
    poll::{poll_peer, query_timeout},
};
use crate::{
    clock,
    raft::{
        Consensus,
        adapter::types::Member,
        shared::Shared,
        transport::message::{Envelope, ForwardRequest, ForwardResponse},
    },
};
use futures_util::future::join_all;
use ringfence_protocol::gateway::{Announcement, Condition};
use ringfence_protocol::id::ClusterId;
use ringfence_protocol::{ErrorCode, Name, Tenant, api::WebhookHealth, gateway::GatewayReplica};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

const GATEWAY_RETENTION: Duration = Duration::from_mins(1);
const SIGHTING_RETENTION: Duration = Duration::from_mins(10);
const MAX_GATEWAYS_PER_TENANT: usize = 32;

#[derive(Default)]
pub(super) struct Facts {
    /// The hash of each section of the configuration that all nodes share.
    pub(super) settings: BTreeMap<String, u32>,
    /// Set while this node delivers them.
    pub(super) webhooks: BTreeMap<String, WebhookHealth>,
    gateways: BTreeMap<Tenant, Vec<(Instant, GatewayReplica)>>,
    /// The conditions of gateways. They outlive the reports above, because a gateway in trouble may fall silent.
    sightings: Vec<(Instant, Sighting)>,
    /// The cluster that this node belonged to before a new one was founded.
    pub(super) replaced: Option<ClusterId>,
    last_backup_ms: u64,
    pub(super) refusals: Refusals,
}

impl Facts {
    /// A time in the future would hide missing backups until then.
    pub(super) fn last_backup_ms(&self) -> u64 {
        if self.last_backup_ms > clock::wall().plus_ms(3_600_000).unix_ms() { 0 } else { self.last_backup_ms }
    }
}

#[derive(Default)]
pub(crate) struct Bulletin(Mutex<Facts>);

impl Bulletin {
    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_settings(&self, hashes: BTreeMap<String, u32>) {
        self.facts().settings = hashes;
    }

    pub(crate) fn set_webhook(&self, name: &str, health: Option<WebhookHealth>) {
        let webhooks = &mut self.facts().webhooks;
        webhooks.remove(name);
        webhooks.extend(health.map(|health| (name.to_owned(), health)));
    }

    pub(crate) fn set_replaced(&self, cluster: Option<ClusterId>) {
        self.facts().replaced = cluster;
    }

    pub(crate) fn set_last_backup(&self, unix_ms: u64) {
        self.facts().last_backup_ms = unix_ms;
    }

    pub(crate) fn note_work(&self, work: Work, outcome: Result<(), ErrorCode>) {
        self.facts().refusals.note(work, outcome);
    }

    /// Returns the time of the last backup, and whether the cluster has replaced another.
    pub(crate) fn upkeep(&self) -> (u64, bool) {
        let facts = self.facts();
        (facts.last_backup_ms(), facts.replaced.is_some())
    }

    fn add_sighting(&self, tenant: &Tenant, replica: &GatewayReplica, condition: Condition) {
        let sightings = &mut self.facts().sightings;
        sightings.retain(|(at, old)| {
            clock::since(*at) < SIGHTING_RETENTION
                && (&old.tenant, &old.condition.place) != (tenant, &condition.place)
        });
        if let Some(oldest) = (0..sightings.len())
            .filter(|at| sightings[*at].1.tenant == *tenant)
            .nth_back(MAX_GATEWAYS_PER_TENANT - 1)
        {
            sightings.remove(oldest);
        }
        sightings.push((clock::monotonic(), Sighting::new(tenant, replica, condition, clock::wall())));
    }

    pub(super) fn sightings(&self) -> Vec<Sighting> {
        let aged =
            |(at, sighting): &(Instant, Sighting)| Sighting { age: clock::since(*at), ..sighting.clone() };
        self.facts().sightings.iter().map(aged).filter(|it| it.age < SIGHTING_RETENTION).collect()
    }

    pub(crate) fn add_gateway(&self, tenant: Tenant, Announcement { replica, condition }: Announcement) {
        if let Some(condition) = condition {
            self.add_sighting(&tenant, &replica, condition);
        }
        let gateways = &mut self.facts().gateways;
        gateways.retain(|_, own| own.last().is_some_and(|(at, _)| clock::since(*at) < GATEWAY_RETENTION));
        let own = gateways.entry(tenant).or_default();
        own.retain(|(_, other)| other.id != replica.id);
        own.drain(..own.len().saturating_sub(MAX_GATEWAYS_PER_TENANT - 1));
        own.push((clock::monotonic(), GatewayReplica { reported_at: clock::wall(), ..replica }));
    }

    fn gateways(&self, tenant: &Tenant) -> Vec<GatewayReplica> {
        let own = self.facts().gateways.get(tenant).cloned().unwrap_or_default();
        own.into_iter().filter(|(at, _)| clock::since(*at) < GATEWAY_RETENTION).map(|(_, it)| it).collect()
    }

    /// Returns a tenant's gateway replicas for a peer.
    pub(crate) fn encode_gateways(&self, tenant: &Tenant) -> String {
        serde_json::to_string(&self.gateways(tenant)).unwrap_or_default()
    }
}

async fn query(shared: &Shared, node: u64, member: &Member, tenant: &Tenant) -> Option<Vec<GatewayReplica>> {
    let (mut connection, _) = poll_peer(shared, node, member, None).await.ok()?;
    let request = Envelope { id: 1, body: ForwardRequest::Gateways(tenant.clone()) };
    let response: Envelope<ForwardResponse> =
        connection.send_request(&request, query_timeout(shared, node)).await.ok()?;
    let ForwardResponse::Gateways(replicas) = response.body else { return None };
    serde_json::from_str(&replicas).ok()
}

impl Consensus {
    pub(crate) fn bulletin(&self) -> &Bulletin {
        &self.shared().bulletin
    }

    /// Returns the latest report of each replica that any reachable member has.
    pub(crate) async fn gateways(&self, tenant: &Tenant) -> Vec<GatewayReplica> {
        let shared = self.shared();
        let queries = others(shared)
            .into_iter()
            .map(|(node, member)| async move { query(shared, node, &member, tenant).await });
        let mut all: Vec<_> = join_all(queries).await.into_iter().flatten().flatten().collect();
        all.extend(self.bulletin().gateways(tenant));
        all.sort_by_key(|replica| replica.reported_at);
        let latest: BTreeMap<Name, _> =
            all.into_iter().map(|replica| (replica.id.clone(), replica)).collect();
        latest.into_values().collect()
    }
}
