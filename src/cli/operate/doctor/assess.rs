//! The doctor's thresholds and advice.
use crate::upgrade;
use ringfence_protocol::{
    Timestamp,
    api::{ClusterHealth, NodeHealth, TableUsage},
};
use serde::Serialize;
use std::{collections::BTreeSet, fmt, time::Duration};

const DAY_MS: u64 = 86_400_000;
const CERTIFICATE_WARNING_DAYS: u64 = 30;
const LAG_WARNING_ENTRIES: u64 = 5000;
const FSYNC_WARNING_MS: f64 = 25.0;
const FREE_WARNING_BYTES: u64 = 1 << 30;
const CAPACITY_WARNING_PERCENT: u64 = 70;
const CAPACITY_FAILURE_PERCENT: u64 = 95;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Ok,
    Warn,
    Fail,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: String,
    pub(super) status: Status,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl Finding {
    pub(super) fn ok(check: &str, message: String) -> Self {
        Self { check: check.to_owned(), status: Status::Ok, message, next: None }
    }

    pub(super) fn warn(check: &str, message: String, next: &str) -> Self {
        Self { status: Status::Warn, ..Self::fail(check, message, next) }
    }

    pub(super) fn fail(check: &str, message: String, next: &str) -> Self {
        Self { check: check.to_owned(), status: Status::Fail, message, next: Some(next.to_owned()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = match self.status {
            Status::Ok => "OK",
            Status::Warn => "WARN",
            Status::Fail => "FAIL",
        };
        write!(f, "{status:<5} {:<13} {}", self.check, self.message)?;
        self.next.iter().try_for_each(|next| write!(f, "\n{:20}next: {next}", ""))
    }
}

pub(super) fn cluster(health: &ClusterHealth, now: Timestamp) -> Vec<Finding> {
    let per_node =
        |check: &dyn Fn(&NodeHealth) -> Option<Finding>| summarize(health.nodes.iter().filter_map(check));
    let mut findings = vec![quorum(health)];
    findings.extend(members(health));
    findings.extend(per_node(&|node| certificate(node, now)));
    findings.push(versions(health));
    findings.extend([per_node(&replication), per_node(&fsync), per_node(&disk)].into_iter().flatten());
    findings.extend(capacity(&health.capacity));
    findings
}

/// Keeps the problems, or joins the findings into one line if there are none.
fn summarize(findings: impl Iterator<Item = Finding>) -> Vec<Finding> {
    let (fine, problems): (Vec<_>, Vec<_>) = findings.partition(|finding| finding.status == Status::Ok);
    let Some(first) = fine.first().filter(|_| problems.is_empty()) else { return problems };
    vec![Finding::ok(
        &first.check,
        fine.iter().map(|finding| finding.message.as_str()).collect::<Vec<_>>().join("; "),
    )]
}

fn quorum(health: &ClusterHealth) -> Finding {
    match health.leader.filter(|_| health.quorum) {
        Some(leader) => Finding::ok("quorum", format!("node {leader} is the leader in term {}", health.term)),
        None if health.nodes.iter().all(|node| node.reachable) => Finding::fail(
            "quorum",
            format!(
                "node {} reaches all members, but no majority responds in time, so it grants and renews no lease",
                health.node
            ),
            "repair the slow links or disks; if round trips must exceed 300 ms, raise `raft.election_ms`",
        ),
        None => Finding::fail(
            "quorum",
            format!("node {} cannot reach a majority, so it grants and renews no lease", health.node),
            "start the missing nodes or repair the network; if a majority is lost for good, see `ringfence cluster restore`",
        ),
    }
}

fn members(health: &ClusterHealth) -> Vec<Finding> {
    let unreachable = |node: &NodeHealth| {
        let message = format!("node {} cannot reach node {} on its peer port", health.node, node.id);
        let next = "start it, or check its peer address and certificate; if its data is lost, replace it with `ringfence cluster issue --replaces`";
        Finding::fail("members", message, next)
    };
    let mut findings: Vec<_> = health.nodes.iter().filter(|node| !node.reachable).map(unreachable).collect();
    let voters = health.nodes.iter().filter(|node| node.voter).count();
    if voters < 3 || voters.is_multiple_of(2) {
        let message = format!("voters: {voters}; tolerated failures: {}", voters.saturating_sub(1) / 2);
        findings.push(Finding::warn(
            "members",
            message,
            "use three or five voters; see `ringfence cluster add`",
        ));
    } else if findings.is_empty() {
        findings.push(Finding::ok("members", format!("all {voters} voters are reachable")));
    }
    findings
}

fn expiry(subject: &str, at: Timestamp, now: Timestamp, next: &str) -> Finding {
    const CHECK: &str = "certificates";
    match at.unix_ms().checked_sub(now.unix_ms()).map(|left| left / DAY_MS) {
        None => Finding::fail(CHECK, format!("{subject}: expired at {at}"), next),
        Some(days) if days < CERTIFICATE_WARNING_DAYS => {
            Finding::warn(CHECK, format!("{subject}: expires at {at}"), next)
        }
        Some(days) => Finding::ok(CHECK, format!("{subject}: valid for {days} days")),
    }
}

fn certificate(node: &NodeHealth, now: Timestamp) -> Option<Finding> {
    let next = format!(
        "run `ringfence cluster issue --dir DIR --node {} --renew`, and copy the files to the node",
        node.id
    );
    Some(expiry(&format!("node {}", node.id), node.certificate_expires_at?, now, &next))
}

pub(super) fn authority(expires_at: Timestamp, now: Timestamp) -> Finding {
    expiry(
        "CA",
        expires_at,
        now,
        "add a new CA to all nodes and clients, then renew all certificates from it",
    )
}

fn versions(health: &ClusterHealth) -> Finding {
    const CHECK: &str = "versions";
    let known = || {
        health
            .nodes
            .iter()
            .filter_map(|node| Some((node.id, node.version.as_deref()?, node.max_feature_level?)))
    };
    let (active, supported) = (health.feature_level, ringfence_core::level::supported());
    if !upgrade::is_served(active) {
        return Finding::fail(CHECK, upgrade::unserved_problem(active), upgrade::UNSERVED_REMEDY);
    }
    let builds: BTreeSet<_> = known().map(|(_, version, level)| (version, level)).collect();
    if builds.len() > 1 {
        let nodes: Vec<_> = known()
            .map(|(id, version, level)| format!("node {id}: {version}, up to feature level {level}"))
            .collect();
        return Finding::warn(
            CHECK,
            nodes.join("; "),
            "finish the upgrade, and set the same cluster.max_feature_level on all nodes",
        );
    }
    let version = builds.first().map_or("unknown", |(version, _)| version);
    if active < supported {
        let message =
            format!("the nodes run {version} at feature level {active}, but this CLI supports {supported}");
        return Finding::warn(
            CHECK,
            message,
            "upgrade the nodes, and remove cluster.max_feature_level once no rollback is needed",
        );
    }
    Finding::ok(CHECK, format!("the nodes run {version} at feature level {active}"))
}

fn replication(node: &NodeHealth) -> Option<Finding> {
    let lag = node.lag.filter(|_| node.reachable)?;
    let message = format!("node {}: {lag} entries behind", node.id);
    Some(if lag > LAG_WARNING_ENTRIES {
        Finding::warn(
            "replication",
            message,
            "wait if it just started; otherwise check its disk, CPU and network",
        )
    } else {
        Finding::ok("replication", message)
    })
}

fn fsync(node: &NodeHealth) -> Option<Finding> {
    const NEXT: &str = "move the data directory to a faster disk, or one that no other service uses";
    let disk = node.disk?;
    if disk.slow {
        return Some(Finding::fail(
            "fsync",
            format!("node {}: the disk is too slow for a leader, or hung", node.id),
            NEXT,
        ));
    }
    let latency = disk.fsync_ms?;
    let message = format!("node {}: {latency:.1} ms", node.id);
    Some(if latency > FSYNC_WARNING_MS {
        Finding::warn("fsync", message, NEXT)
    } else {
        Finding::ok("fsync", message)
    })
}

fn disk(node: &NodeHealth) -> Option<Finding> {
    const NEXT: &str = "free or add space, and set audit.keep_days; never delete files in the data directory";
    let disk = node.disk?;
    let message = format!("node {}: {} free", node.id, indicatif::BinaryBytes(disk.free_bytes));
    Some(match disk.low {
        true => Finding::fail("disk", message, NEXT),
        false if disk.free_bytes < FREE_WARNING_BYTES => Finding::warn("disk", message, NEXT),
        false => Finding::ok("disk", message),
    })
}

fn capacity(tables: &[TableUsage]) -> Vec<Finding> {
    const CHECK: &str = "capacity";
    const NEXT: &str = "release unused leases, finish or cancel open jobs, resolve old operations or shorten their retention; or move a tenant to another cluster";
    let percent = |table: &TableUsage| table.used.saturating_mul(100) / table.limit.max(1);
    let Some(fullest) = tables.iter().max_by_key(|table| percent(table)) else {
        return vec![Finding::warn(
            CHECK,
            "disks and capacity are not shown to this token".to_owned(),
            "use the operator token",
        )];
    };
    let problem = |table: &TableUsage| {
        let message =
            format!("{} is {}% full ({} of {})", table.table, percent(table), table.used, table.limit);
        if percent(table) >= CAPACITY_FAILURE_PERCENT {
            Finding::fail(CHECK, message, NEXT)
        } else {
            Finding::warn(CHECK, message, NEXT)
        }
    };
    if percent(fullest) < CAPACITY_WARNING_PERCENT {
        return vec![Finding::ok(CHECK, format!("the fullest table is at {}%", percent(fullest)))];
    }
    tables.iter().filter(|table| percent(table) >= CAPACITY_WARNING_PERCENT).map(problem).collect()
}

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_core::level::MIN_SERVED;
    use ringfence_protocol::api::DiskStatus;

    const NOW: Timestamp = Timestamp::from_unix_ms(100 * DAY_MS);

    fn healthy() -> ClusterHealth {
        let level = ringfence_core::level::supported();
        let node = |id| NodeHealth {
            id,
            api: String::new(),
            voter: true,
            reachable: true,
            version: Some("1.0.0".to_owned()),
            max_feature_level: Some(level),
            lag: Some(3),
            disk: Some(DiskStatus {
                free_bytes: 1 << 34,
                data_bytes: 0,
                low: false,
                slow: false,
                fsync_ms: Some(1.0),
            }),
            certificate_expires_at: Some(NOW.plus_ms(31 * DAY_MS)),
        };
        let capacity = vec![TableUsage { table: "leases".to_owned(), used: 1, limit: 100 }];
        ClusterHealth {
            node: 1,
            leader: Some(1),
            term: 1,
            feature_level: level,
            quorum: true,
            nodes: (1..=3).map(node).collect(),
            capacity,
        }
    }

    fn problems(change: impl FnOnce(&mut ClusterHealth)) -> Vec<(&'static str, Status)> {
        let mut health = healthy();
        change(&mut health);
        let problems = cluster(&health, NOW).into_iter().filter(|finding| finding.status != Status::Ok);
        problems
            .inspect(|finding| assert!(finding.next.is_some()))
            .map(|finding| (&*finding.check.leak(), finding.status))
            .collect()
    }

    fn disk_of(health: &mut ClusterHealth) -> &mut DiskStatus {
        health.nodes[1].disk.as_mut().unwrap()
    }

    #[test]
    fn each_problem_is_reported_by_its_own_check_with_a_next_step() {
        use Status::{Fail, Warn};
        assert_eq!(problems(|_| ()), []);
        assert_eq!(problems(|it| it.quorum = false), [("quorum", Fail)]);
        assert_eq!(problems(|it| it.nodes[1].reachable = false), [("members", Fail)]);
        assert_eq!(problems(|it| it.nodes[1].voter = false), [("members", Warn)]);
        assert_eq!(
            problems(|it| it.nodes[1].certificate_expires_at = Some(NOW.plus_ms(DAY_MS))),
            [("certificates", Warn)]
        );
        assert_eq!(
            problems(|it| it.nodes[1].certificate_expires_at = Some(Timestamp::default())),
            [("certificates", Fail)]
        );
        assert_eq!(problems(|it| it.nodes[1].version = Some("0.9.0".to_owned())), [("versions", Warn)]);
        assert_eq!(problems(|it| it.feature_level = MIN_SERVED), [("versions", Warn)]);
        assert_eq!(problems(|it| it.feature_level = MIN_SERVED - 1), [("versions", Fail)]);
        assert_eq!(problems(|it| it.nodes[1].lag = Some(5001)), [("replication", Warn)]);
        assert_eq!(problems(|it| disk_of(it).fsync_ms = Some(26.0)), [("fsync", Warn)]);
        assert_eq!(problems(|it| disk_of(it).slow = true), [("fsync", Fail)]);
        assert_eq!(problems(|it| disk_of(it).free_bytes = 1 << 29), [("disk", Warn)]);
        assert_eq!(problems(|it| disk_of(it).low = true), [("disk", Fail)]);
        assert_eq!(problems(|it| it.capacity[0].used = 70), [("capacity", Warn)]);
        assert_eq!(problems(|it| it.capacity[0].used = 95), [("capacity", Fail)]);
    }
}
