//! `ringfence doctor`: checks a cluster and says what to do about each problem.
mod agreement;
mod assess;
mod configuration;
mod gateway;

use crate::clock;
use assess::{Finding, PROBE_TIMEOUT, Status};
use clap::Args;
use futures_util::future::join_all;
use ringfence_cli::shared::{
    connection::{self, ConnectionArgs},
    failure::Failure,
    report::{address_advice, certificate_advice},
    show::{Output, print_result},
};
use ringfence_client::{Call, Client, Error};
use ringfence_protocol::Role;
use std::{process::ExitCode, time::Duration};
/// Longer than a node waits for a quorum and for its peers.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node caches the cluster's health.
const CONFIRM_DELAY: Duration = Duration::from_millis(1100);

/// Check reachability, slow links, certificates, versions, replication lag, fsync latency, disk space, capacity, clocks, shared
/// settings, webhooks, gateways and their credentials, unknown outcomes, stuck jobs, refused work, work left by an upgrade, backups and the files of `cluster init`.
///
/// Prints the next step for each problem. Any token works. Exits with 1 if a check fails, and with 0 if there are
/// only warnings.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {}

pub(crate) async fn run(target: &ConnectionArgs, how: Output) -> Result<ExitCode, Failure> {
    // Report missing options as a usage error.
    target.client_with_any_role(Role::Operator)?;
    let urls = target.urls()?;
    let clients = urls.iter().map(|url| target.only(url).client_with_any_role(Role::Operator));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let probes = join_all(urls.iter().zip(&clients).map(|(url, client)| probe(url, client))).await;
    // A ready node has the best view.
    let mut responding: Vec<_> =
        probes.iter().zip(urls.iter().zip(&clients)).filter(|((_, responds), _)| *responds).collect();
    responding.sort_by_key(|((finding, _), _)| finding.status);
    let (mut cluster, mut members) = Default::default();
    if let Some((_, (url, client))) = responding.first() {
        (cluster, members) = confirmed_findings(client).await;
        cluster.extend(agreement::identity(responding.iter().map(|(_, node)| *node)).await);
        cluster.extend(
            super::cluster::stale_files(&target.only(url), client)
                .await
                .into_iter()
                .flat_map(configuration::deployment),
        );
    }
    let reachability = urls.iter().zip(probes).map(|(url, (finding, responds))| {
        configuration::former_member(url, &urls, &members).filter(|_| !responds).unwrap_or(finding)
    });
    // The global cluster has one node by design.
    cluster.retain(|finding| {
        !(target.is_global && finding.check == "members" && finding.status == Status::Warn)
    });
    let local = gateway::findings(target).await;
    cluster
        .retain(|finding| finding.status != Status::Ok || local.iter().all(|it| it.check != finding.check));
    let mut findings: Vec<_> = reachability.chain(cluster).chain(local).collect();
    if let Some(file) = target.ca_path() {
        let expiry = crate::tls::latest_expiry_in(&connection::read(&file)?);
        findings.extend(expiry.map(|at| assess::authority(at, clock::wall())));
    }
    let ok = findings.iter().all(|finding| finding.status != Status::Fail);
    print_result(how, &serde_json::json!({"ok": ok, "findings": findings}), || {
        findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n")
    })?;
    Ok(if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Probes one URL, and returns whether a node responded at all.
async fn probe(url: &str, client: &Client) -> (Finding, bool) {
    const CHECK: &str = "reachability";
    if let Err(error) = client.send(Call::get("/healthz").within(PROBE_TIMEOUT)).await {
        let cause = if let Error::Unreachable { last, .. } = &error {
            last.clone()
        } else {
            format!("{url}: {error}")
        };
        let next = certificate_advice(&cause).or_else(|| address_advice(&cause)).unwrap_or(
            if cause.contains("dns error") {
                "correct the host name, or add it to DNS"
            } else {
                "start the node and read its log; if it runs, check the address, the scheme and the firewall"
            },
        );
        return (Finding::fail(CHECK, cause, next), false);
    }
    match client.send(Call::get("/readyz").within(PROBE_TIMEOUT)).await {
        Ok(_) => (Finding::ok(CHECK, format!("{url} is ready")), true),
        Err(error) => {
            let late = "it is running, but did not hear from a leader in time, as happens on a slow link";
            let cause = error.problem().map_or(late, |problem| problem.detail.as_str());
            (
                Finding::fail(
                    CHECK,
                    format!("{url} is not ready: {cause}"),
                    "check the other nodes, then this node's log",
                ),
                true,
            )
        }
    }
}

/// Repeats a failed check once, because the node's cached result can predate a repair.
async fn confirmed_findings(client: &Client) -> (Vec<Finding>, Vec<String>) {
    let (findings, members) = check_cluster(client).await;
    if findings.iter().all(|finding| finding.status != Status::Fail) {
        return (findings, members);
    }
    tokio::time::sleep(CONFIRM_DELAY).await;
    check_cluster(client).await
}

/// Also returns the members' URLs.
async fn check_cluster(client: &Client) -> (Vec<Finding>, Vec<String>) {
    let call = Call::get("/v1/cluster/health").within(PROBE_TIMEOUT).waiting(HEALTH_TIMEOUT);
    let error = match client.ask::<crate::http::HealthResponse>(call).await {
        Ok(response) => {
            let diagnosis = &response.body.diagnosis;
            let mut findings = assess::cluster(&diagnosis.health, clock::wall());
            findings.extend(configuration::findings(diagnosis));
            findings.extend(agreement::findings(&response.body, clock::wall()));
            return (findings, diagnosis.health.nodes.iter().map(|node| node.api.clone()).collect());
        }
        Err(error) => error,
    };
    let (check, next) = match error.problem() {
        Some(problem) if problem.status == 401 => ("credential", "use a valid token of this cluster"),
        Some(_) | None => ("quorum", "start a majority of the nodes; a new cluster needs all of them"),
    };
    (vec![Finding::fail(check, format!("failed to read the cluster's health: {error}"), next)], Vec::new())
}
