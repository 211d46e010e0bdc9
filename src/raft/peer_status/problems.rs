//! The problems that show only when the reports of members and gateways are compared.
use super::{health::HealthReport, refusals::RefusedWork, upgrade};
use ringfence_core::{AbandonedWrite, Now, State};
use ringfence_protocol::gateway::Condition;
use ringfence_protocol::{Name, Tenant, Timestamp, api::NodeHealth, gateway::GatewayReplica};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Above the time that a report can take to arrive.
const CLOCK_WARNING_MS: u64 = 2000;
const CLOCK_FAILURE_MS: u64 = 30_000;
const MAX_SILENCE: Duration = Duration::from_mins(1);
/// A daily backup, with some slack.
const MAX_BACKUP_AGE_MS: u64 = 26 * 3_600_000;
const CERTIFICATE_WARNING_MS: u64 = 30 * 86_400_000;

/// A problem that needs an operator.
#[derive(Debug, Clone, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct HealthProblem {
    /// The check of `ringfence doctor`, such as `clocks`.
    pub(crate) check: String,
    /// `false` for a warning.
    pub(crate) failure: bool,
    /// The problem, for people.
    pub(crate) message: String,
    /// The next step.
    pub(crate) next: String,
    /// Paths and addresses. Only the operator gets them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) detail: Option<String>,
    /// Other tenants do not get the problem.
    #[serde(skip)]
    pub(crate) tenant: Option<Tenant>,
}

fn failure(check: &str, message: String, next: &str) -> HealthProblem {
    HealthProblem {
        check: check.to_owned(),
        failure: true,
        message,
        next: next.to_owned(),
        detail: None,
        tenant: None,
    }
}

pub(super) fn warning(check: &str, message: String, next: &str) -> HealthProblem {
    HealthProblem { failure: false, ..failure(check, message, next) }
}

pub(super) const fn offset_ms(time: Timestamp, from: Timestamp) -> i64 {
    time.unix_ms().wrapping_sub(from.unix_ms()).cast_signed()
}

/// Reports a clock that is `offset_ms` ahead of the cluster's, if that is too far.
pub(crate) fn clock_problem(subject: &str, offset_ms: i64) -> Option<HealthProblem> {
    let (distance, side) = (offset_ms.unsigned_abs(), if offset_ms > 0 { "ahead of" } else { "behind" });
    let message = format!(
        "the clock of {subject} is {} {side} the cluster's",
        humantime::format_duration(Duration::from_secs((distance + 500) / 1000))
    );
    let next = "synchronize it with NTP; certificates, the expiry of grants and restores depend on it";
    (distance > CLOCK_WARNING_MS)
        .then(|| HealthProblem { failure: distance > CLOCK_FAILURE_MS, ..failure("clocks", message, next) })
}

/// The last report that a node has from a gateway.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Sighting {
    pub(super) tenant: Tenant,
    pub(super) condition: Condition,
    pub(super) version: Name,
    /// The hash of each upstream's description.
    pub(super) upstreams: BTreeMap<String, u32>,
    pub(super) clock_offset_ms: i64,
    pub(super) age: Duration,
}

impl Sighting {
    pub(super) fn new(
        tenant: &Tenant,
        replica: &GatewayReplica,
        condition: Condition,
        now: Timestamp,
    ) -> Self {
        let upstreams = replica
            .upstreams
            .iter()
            .map(|it| (it.name.to_string(), crc32c::crc32c(serde_json::json!(it).to_string().as_bytes())))
            .collect();
        Self {
            tenant: tenant.clone(),
            condition,
            version: replica.version.clone(),
            upstreams,
            clock_offset_ms: offset_ms(replica.reported_at, now),
            age: Duration::ZERO,
        }
    }

    fn disagreement(&self, other: &Self) -> Option<String> {
        let differing = self
            .upstreams
            .iter()
            .find(|(name, hash)| other.upstreams.get(*name).is_some_and(|theirs| theirs != *hash));
        let subject = differing
            .map(|(name, _)| format!("the upstream `{name}`"))
            .or_else(|| (self.version != other.version).then(|| "their version".to_owned()))?;
        (self.tenant == other.tenant && self.age.max(other.age) < MAX_SILENCE).then(|| {
            format!("the gateways {} and {} differ in {subject}", other.condition.place, self.condition.place)
        })
    }
}

/// The reports of the reachable members.
pub(super) struct Survey<'a> {
    reports: Vec<(u64, &'a HealthReport)>,
    members: &'a [NodeHealth],
    /// By the median of the clocks.
    now: Timestamp,
    pub(super) median_offset_ms: i64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        reports: Vec<(u64, &'a HealthReport)>,
        members: &'a [NodeHealth],
        wall: Timestamp,
    ) -> Self {
        let mut offsets: Vec<_> = reports.iter().filter_map(|(_, report)| report.clock_offset_ms).collect();
        offsets.sort_unstable();
        // A small offset is only the time that the reports took.
        let median_offset_ms = offsets
            .get(offsets.len().saturating_sub(1) / 2)
            .copied()
            .filter(|it| it.unsigned_abs() > CLOCK_WARNING_MS / 2)
            .unwrap_or(0);
        Self {
            reports,
            members,
            now: Timestamp::from_unix_ms(wall.unix_ms().saturating_add_signed(median_offset_ms)),
            median_offset_ms,
        }
    }

    pub(super) fn problems(&self, state: &State) -> Vec<HealthProblem> {
        let unknown = state.backlogs().filter(|(_, backlog)| backlog.unknown_operations > 0).map(|(tenant, backlog)| {
            let message = format!("operations of tenant `{tenant}` with an unknown outcome: {}", backlog.unknown_operations);
            let next = "find them with `ringfence op list --state unknown`, check each target, and run `ringfence op resolve`";
            HealthProblem { tenant: Some(tenant.clone()), ..failure("operations", message, next) }
        });
        let now = Now { log_ms: state.log_ms(), wall: self.now };
        let stuck = state.stuck_jobs(now).into_iter().map(|(tenant, count)| {
            let message = format!("stuck jobs of tenant `{tenant}`: {count}");
            let next =
                "find them with `ringfence job list --state stuck`, and run `ringfence why JOB` for each";
            HealthProblem { tenant: Some(tenant), ..warning("jobs", message, next) }
        });
        let of_nodes = self.reports.iter().flat_map(|(node, report)| self.of_node(*node, report));
        of_nodes
            .chain(self.slow_links())
            .chain(self.of_gateways())
            .chain(freezes(state))
            .chain(unknown)
            .chain(stuck)
            .chain(abandoned_writes(state))
            .chain(upgrade::open_work(state))
            .chain(self.backup(state))
            .collect()
    }

    fn slow_links(&self) -> impl Iterator<Item = HealthProblem> {
        // Both ends report a link.
        let mut links = BTreeMap::new();
        for (node, report) in &self.reports {
            links.extend(
                report
                    .slow_links
                    .iter()
                    .map(|(peer, round_trip)| ((*node.min(peer), *node.max(peer)), *round_trip)),
            );
        }
        links.into_iter().map(|((one, other), round_trip)| {
            let silent = [one, other].into_iter().find(|end| self.reports.iter().all(|(node, _)| node != end));
            let unknown = silent.map(|node| format!("; the other links of node {node} are unknown")).unwrap_or_default();
            let message = format!("the link between nodes {one} and {other} is slow: a round trip takes {} ms{unknown}", round_trip.as_millis());
            let next = "unless the nodes are that far apart, check the link for congestion and loss, and both hosts for a lack of CPU time";
            warning("links", message, next)
        })
    }

    fn of_node(&self, node: u64, report: &HealthReport) -> Vec<HealthProblem> {
        let mut problems = Vec::from_iter(
            report
                .clock_offset_ms
                .and_then(|own| clock_problem(&format!("node {node}"), own - self.median_offset_ms)),
        );
        if let Some(earlier) = report.replaced {
            let message = format!(
                "node {node} belonged to cluster {earlier}, and this cluster was founded empty in its place"
            );
            problems.push(failure("identity", message, "stop the nodes and restore a backup; to keep this cluster, delete the file that each node's log names"));
        }
        for RefusedWork { work, code, duration_s } in &report.refused {
            let message = format!("node {node} has refused new {work} with `{code}` for {duration_s} s");
            let next = "for `index_rebuilding`, wait if the node has just started, and otherwise read its log; for a limit, see the detail of a client's error";
            problems.push(failure("requests", message, next));
        }
        for (listener, error) in &report.tls.errors {
            let message = format!("node {node} cannot use the certificate files of its {listener} listener");
            problems.push(HealthProblem {
                detail: Some(error.clone()),
                ..failure("certificates", message, "correct the files before the node restarts")
            });
        }
        if !report.tls.rejecting.is_empty() {
            let detail =
                Some(report.tls.rejecting.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
            let next = "give them the current CA certificate";
            problems.push(HealthProblem {
                detail,
                ..failure(
                    "certificates",
                    format!("clients keep rejecting the certificate of node {node}"),
                    next,
                )
            });
        }
        problems
    }

    /// Any member may have sent the last backup, so all must have reported.
    fn backup(&self, state: &State) -> Option<HealthProblem> {
        let times: Vec<_> = self.reports.iter().filter_map(|(_, report)| report.last_backup_ms).collect();
        let last = Timestamp::from_unix_ms(*times.iter().max()?).max(state.identity()?.began_at());
        (times.len() == self.members.len() && last.plus_ms(MAX_BACKUP_AGE_MS) < self.now).then(|| {
            warning(
                "backups",
                format!("no backup has been taken since {last}"),
                "run `ringfence cluster backup` from a daily timer",
            )
        })
    }

    fn of_gateways(&self) -> Vec<HealthProblem> {
        let mut latest: Vec<_> = self
            .reports
            .iter()
            .flat_map(|(_, report)| {
                report.gateways.iter().map(|it| (it, report.clock_offset_ms.unwrap_or(0)))
            })
            .collect();
        latest.sort_by_key(|(gateway, _)| gateway.age);
        let mut places = BTreeSet::new();
        latest.retain(|(gateway, _)| {
            places.insert((&gateway.tenant, &gateway.condition.place)) && !gateway.condition.is_stopping
        });
        let of_each = latest.iter().enumerate().flat_map(|(index, (gateway, node_offset_ms))| {
            let difference = latest[..index].iter().find_map(|(other, _)| gateway.disagreement(other));
            let difference = difference.map(|message| {
                warning("gateways", message, "give all replicas the same release and configuration")
            });
            self.of_gateway(gateway, *node_offset_ms)
                .into_iter()
                .chain(difference)
                .map(|it| HealthProblem { tenant: Some(gateway.tenant.clone()), ..it })
        });
        of_each.collect()
    }

    fn of_gateway(&self, gateway: &Sighting, node_offset_ms: i64) -> Vec<HealthProblem> {
        const CHECK: &str = "gateways";
        let Condition { place, nodes, authorities, certificate_expires_at, faults, .. } = &gateway.condition;
        let name = format!("the gateway {place}");
        if gateway.age > MAX_SILENCE {
            let next = "read its log; if it is gone for good, this warning ends after ten minutes";
            return vec![warning(
                CHECK,
                format!("{name} has not reached the cluster for {} s", gateway.age.as_secs()),
                next,
            )];
        }
        let mut problems: Vec<_> = faults
            .iter()
            .map(|fault| failure(CHECK, format!("{name}: {fault}"), "correct the cause that its log names"))
            .collect();
        problems.extend(clock_problem(
            &name,
            gateway.clock_offset_ms.saturating_add(node_offset_ms - self.median_offset_ms),
        ));
        if let Some(at) = certificate_expires_at.filter(|at| *at < self.now.plus_ms(CERTIFICATE_WARNING_MS)) {
            let message = format!(
                "the certificate of {name} {} at {at}",
                if at < self.now { "expired" } else { "expires" }
            );
            problems.push(HealthProblem {
                failure: at < self.now,
                ..failure(CHECK, message, "renew it; the gateway reloads the files")
            });
        }
        let member = |url: &str| {
            self.members.iter().find(|member| member.api.eq_ignore_ascii_case(url.trim_end_matches('/')))
        };
        // Without any member's URL, it uses a load balancer, which may have a certificate of its own.
        if nodes.iter().all(|url| member(url.as_str()).is_none()) {
            return problems;
        }
        for url in nodes {
            let Some(NodeHealth { id, .. }) = member(url.as_str()) else {
                problems.push(warning(
                    CHECK,
                    format!("{name} lists {url}, which is not a member"),
                    "update its profile, and restart it",
                ));
                continue;
            };
            let issuers =
                self.reports.iter().find(|(node, _)| node == id).map(|(_, report)| &report.tls.api_issuers);
            if !authorities.is_empty()
                && issuers.is_some_and(|issuers| {
                    !issuers.is_empty() && !authorities.iter().any(|ca| issuers.contains(ca.as_str()))
                })
            {
                problems.push(failure(
                    CHECK,
                    format!("{name} does not trust the CA of node {id}"),
                    "add that CA to its CA file",
                ));
            }
        }
        problems
    }
}

/// The cluster cannot tell whether such a write is an external effect, or whether its guard has resolved it since.
fn abandoned_writes(state: &State) -> impl Iterator<Item = HealthProblem> {
    const MAX_LISTED: usize = 10;
    let mut writes = state.abandoned_writes();
    let listed = Vec::from_iter(writes.by_ref().take(MAX_LISTED).map(|write| {
        let AbandonedWrite { tenant, job_id, principal, entry } = write;
        let message = format!(
            "the canceled job {job_id} of tenant `{tenant}` has left a write with an unknown outcome: key `{}` of {principal}",
            entry.key
        );
        let next = "an external effect blocks its resource, so if the guard's `unknown` lists that key, ask the provider and \
            call the guard's `resolve`; `ringfence job show` has the request";
        HealthProblem { tenant: Some(tenant.clone()), ..warning("jobs", message, next) }
    }));

    let more = writes.next().map(|_| {
        let message = "further canceled jobs have left writes with an unknown outcome".to_owned();
        warning("jobs", message, "list the blocking ones with each guard's `unknown`")
    });
    listed.into_iter().chain(more)
}

fn freezes(state: &State) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    for tenant in state.frozen_tenants() {
        for freeze in state.gateway_freezes(tenant) {
            let message = format!(
                "the gateway calls of tenant `{tenant}` are frozen ({}) {}",
                freeze.reason,
                freeze.origin()
            );
            let next = format!("when calls may continue, run `{}`", freeze.remedy());
            problems
                .push(HealthProblem { tenant: Some(tenant.clone()), ..warning("gateways", message, &next) });
        }
    }
    for (tenant, freeze) in state.all_freezes() {
        let extent = freeze.scope.as_ref().map_or_else(String::new, |scope| format!(" on {scope}"));
        let message = format!(
            "the agents of tenant `{tenant}` are frozen{extent} ({}) {}",
            freeze.reason,
            freeze.origin()
        );
        let next = format!("when the incident has ended, run `{}`", freeze.remedy());
        problems.push(HealthProblem { tenant: Some(tenant.clone()), ..warning("freeze", message, &next) });
    }
    problems
}
