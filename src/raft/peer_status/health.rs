//! The health of all members, queried on demand.
use super::problems;
use super::{
    PeerStatus, others,
    poll::{poll_peer, query_timeout},
};
use crate::clock;
use crate::raft::{
    Consensus,
    adapter::types::Member,
    shared::Shared,
    transport::{
        links::MAX_ROUND_TRIP,
        message::{Envelope, ForwardRequest, ForwardResponse},
    },
};
use futures_util::future::join_all;
use ringfence_protocol::{
    Timestamp,
    api::{DifferingSettings, DiskStatus, NodeHealth, WebhookHealth},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// Timeout for all queries of one member. It leaves the other half of a request's time to the check of the quorum.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(2400);

/// The part of a node's health that only the node itself knows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HealthReport {
    applied: Option<u64>,
    disk: Option<DiskStatus>,
    certificate_expires_at: Option<Timestamp>,
    settings: BTreeMap<String, u32>,
    webhooks: Vec<WebhookHealth>,
    wall: Option<Timestamp>,
    /// By how much its clock is ahead of that of the node that asked.
    #[serde(skip)]
    pub(super) clock_offset_ms: Option<i64>,
    pub(super) tls: crate::tls::status::TlsStatus,
    pub(super) gateways: Vec<problems::Sighting>,
    pub(super) replaced: Option<ringfence_protocol::id::ClusterId>,
    pub(super) last_backup_ms: Option<u64>,
    /// The round trip to each peer whose link is slow.
    pub(super) slow_links: BTreeMap<u64, Duration>,
    pub(super) refused: Vec<super::refusals::RefusedWork>,
}

fn local_report(shared: &Shared) -> HealthReport {
    let (tls, gateways, facts) =
        (crate::tls::status::current(), shared.bulletin.sightings(), shared.bulletin.facts());
    let mut settings = facts.settings.clone();
    settings.extend(tls.authorities.map(|hash| ("tls.ca_file".to_owned(), hash)));
    let (webhooks, replaced, last_backup_ms) =
        (facts.webhooks.values().cloned().collect(), facts.replaced, Some(facts.last_backup_ms()));
    let refused = facts.refusals.lasting();
    drop(facts);
    HealthReport {
        settings,
        webhooks,
        tls,
        gateways,
        replaced,
        last_backup_ms,
        refused,
        slow_links: shared.local_identity.links.slow(),
        wall: Some(clock::wall()),
        clock_offset_ms: Some(0),
        applied: Some(shared.replica.read(|_, index| index)),
        disk: shared.disk.status(),
        certificate_expires_at: crate::tls::earliest_expiry(),
    }
}

/// Returns this node's report for a peer.
pub(crate) fn encode(shared: &Shared) -> String {
    serde_json::to_string(&local_report(shared)).unwrap_or_default()
}

/// Returns `None` if the peer is unreachable.
async fn query(shared: &Shared, node: u64, member: &Member) -> Option<(PeerStatus, HealthReport)> {
    let (mut connection, status) = poll_peer(shared, node, member, None).await.ok()?;
    let request = Envelope { id: 1, body: ForwardRequest::Health };
    let response: Envelope<ForwardResponse> =
        connection.send_request(&request, query_timeout(shared, node)).await.ok()?;
    let ForwardResponse::Health(report) = response.body else { return None };
    let report: HealthReport = serde_json::from_str(&report).unwrap_or_default();
    let clock_offset_ms = report.wall.map(|wall| problems::offset_ms(wall, clock::wall()));
    Some((status, HealthReport { clock_offset_ms, ..report }))
}

fn differences<'a>(reports: impl Iterator<Item = (u64, &'a HealthReport)>) -> Vec<DifferingSettings> {
    let mut sections = BTreeMap::<&str, BTreeMap<u32, Vec<u64>>>::new();
    for (node, report) in reports {
        for (section, hash) in &report.settings {
            sections.entry(section).or_default().entry(*hash).or_default().push(node);
        }
    }
    let differing = sections.into_iter().filter(|(_, groups)| groups.len() > 1).map(|(section, groups)| {
        let mut nodes: Vec<_> = groups.into_values().collect();
        nodes.sort_by_key(|group| (std::cmp::Reverse(group.len()), group.first().copied()));
        DifferingSettings { section: section.to_owned(), nodes }
    });
    differing.collect()
}

/// The result of querying all members.
pub(crate) struct MemberHealth {
    pub(crate) nodes: Vec<NodeHealth>,
    pub(crate) differing_settings: Vec<DifferingSettings>,
    pub(crate) webhooks: Vec<WebhookHealth>,
    pub(crate) problems: Vec<problems::HealthProblem>,
    /// Whether a gateway has reported to any member lately.
    pub(crate) has_gateways: bool,
    /// By how much the median of the members' clocks is ahead of this node's.
    pub(crate) clock_offset_ms: i64,
}

impl Consensus {
    pub(crate) async fn median_clock_offset_ms(&self) -> i64 {
        self.member_health().await.clock_offset_ms
    }

    /// Queries all members. Works without a leader.
    pub(crate) async fn member_health(&self) -> MemberHealth {
        let (shared, status) = (self.shared(), self.status());
        // Read before the queries, so that waiting for a dead peer does not look like lag on the others.
        let local = (status.node, Some((shared.peer_status.describe(), local_report(shared))));
        let queries = others(shared).into_iter().map(|(node, member)| async move {
            (node, timeout(MEMBER_TIMEOUT, query(shared, node, &member)).await.ok().flatten())
        });
        let responses: BTreeMap<_, _> = join_all(queries).await.into_iter().chain([local]).collect();
        let newest = responses.values().flatten().filter_map(|(_, report)| report.applied).max().unwrap_or(0);
        let known = shared.peer_status.latest_reports();
        let members = status.members.into_iter().map(|member| {
            let response = responses.get(&member.id).and_then(Option::as_ref);
            let described = response.map(|(status, _)| status).or_else(|| known.get(&member.id));
            let report = response.map(|(_, report)| report.clone()).unwrap_or_default();
            NodeHealth {
                id: member.id,
                api: member.api,
                voter: member.voter,
                // A member that is too slow for the query still responds to pings.
                reachable: response.is_some()
                    || shared.local_identity.links.round_trip(member.id) == MAX_ROUND_TRIP,
                version: described.map(|status| status.build.clone()),
                max_feature_level: described.map(|status| status.level),
                lag: report.applied.or(member.matched).map(|index| newest.saturating_sub(index)),
                disk: report.disk,
                certificate_expires_at: report.certificate_expires_at,
            }
        });
        let reports = || responses.iter().filter_map(|(node, response)| Some((*node, &response.as_ref()?.1)));
        let of_leader = reports().filter(|(node, _)| Some(*node) == status.leader);
        let nodes: Vec<_> = members.collect();
        let survey = problems::Survey::new(reports().collect(), &nodes, clock::wall());
        MemberHealth {
            differing_settings: differences(reports()),
            webhooks: of_leader.flat_map(|(_, report)| report.webhooks.clone()).collect(),
            problems: self.read(|state, _| survey.problems(state)),
            has_gateways: reports().any(|(_, report)| !report.gateways.is_empty()),
            clock_offset_ms: survey.median_offset_ms,
            nodes,
        }
    }
}
