//! The doctor's checks that nodes, gateways and this machine agree with each other.
use super::assess::{Finding, PROBE_TIMEOUT};
use crate::{
    http::HealthResponse,
    raft::{HealthProblem, clock_problem},
};
use futures_util::future::join_all;
use ringfence_cli::shared::output::escape;
use ringfence_client::{Call, Client};
use ringfence_protocol::{Timestamp, api::ClusterStatus};
use std::collections::BTreeMap;

fn finding(problem: &HealthProblem) -> Finding {
    let message =
        problem.detail.iter().fold(problem.message.clone(), |message, detail| format!("{message}: {detail}"));
    (if problem.failure { Finding::fail } else { Finding::warn })(
        &escape(&problem.check),
        escape(&message),
        &escape(&problem.next),
    )
}

/// Returns the problems that the cluster has found, and that of this machine's clock.
pub(super) fn findings(response: &HealthResponse, now: Timestamp) -> Vec<Finding> {
    let own =
        clock_problem("this machine", now.unix_ms().wrapping_sub(response.time.unix_ms()).cast_signed());
    let problems = || response.problems.iter().chain(&own);
    let fine = [
        ("clocks", "the clocks agree"),
        ("gateways", "no gateway reports a problem"),
        ("operations", "no unknown outcome needs a person"),
    ];
    let fine = fine.into_iter().filter(|(check, _)| *check != "gateways" || response.has_gateways);
    let fine = fine.filter(|(check, _)| problems().all(|problem| problem.check != *check));
    fine.map(|(check, message)| Finding::ok(check, message.to_owned()))
        .chain(problems().map(finding))
        .collect()
}

/// Fails if the URLs lead to different clusters or incarnations, each of which can look healthy by itself.
pub(super) async fn identity(nodes: impl Iterator<Item = (&String, &Client)>) -> Option<Finding> {
    let statuses = nodes.map(|(url, client)| async move {
        (url, client.ask::<ClusterStatus>(Call::get("/v1/cluster").within(PROBE_TIMEOUT)).await)
    });
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (url, status) in join_all(statuses).await {
        if let Ok(ClusterStatus { cluster, incarnation, .. }) = status.map(|it| it.body) {
            groups.entry((cluster, incarnation)).or_default().push(url.as_str());
        }
    }
    let groups: Vec<_> = groups
        .iter()
        .map(|((cluster, incarnation), urls)| format!("{}: {cluster}, {incarnation}", urls.join(", ")))
        .collect();
    let next = "stop the nodes that are not in the restored cluster, give them empty data directories, and run `ringfence cluster add`";
    (groups.len() > 1).then(|| {
        Finding::fail(
            "identity",
            format!("the nodes are in different clusters or incarnations ({})", groups.join("; ")),
            next,
        )
    })
}
