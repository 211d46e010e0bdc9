//! Read workload pinned to one node, without failover to other nodes.
use super::RunContext;
use crate::history::{Holding, Invocation, Outcome};
use bytes::Bytes;
use rand::{RngExt, rngs::SmallRng};
use ringfence_client::SendError;
use ringfence_protocol::{
    Problem, REVISION_HEADER, ResourceId,
    api::{Planned, Resource},
    problem::Applied,
};
use std::{sync::Arc, time::Duration};

/// Read timeout. Exceeds the five-second response guarantee so that late responses can be measured.
const READ_TIMEOUT: Duration = Duration::from_secs(7);
const RESOURCES: [&str; 6] = ["mutex/a", "mutex/b", "keep/a", "queue/a", "tree/a/x", "tree/b/y"];

/// Repeatedly reads the holders or blockers of a random resource.
pub(super) async fn read_loop(stage: Arc<RunContext>, node: u64) {
    let mut random = stage.rng_for(1000 + node);
    while !stage.should_stop() {
        let resource: ResourceId =
            RESOURCES[random.random_range(0..RESOURCES.len())].parse().expect("a resource");
        let reached = read_once(&stage, &mut random, node, resource).await;
        // Poll an unreachable node, such as a spare or a removed member, less often.
        let pause = if reached { 20..120 } else { 300..600 };
        stage.pause(Duration::from_millis(random.random_range(pause))).await;
    }
}

/// Performs one read and returns whether the node was reachable.
async fn read_once(stage: &RunContext, random: &mut SmallRng, node: u64, resource: ResourceId) -> bool {
    let plans = random.random_bool(0.3);
    let (path, body) = if plans {
        ("/v1/plan".to_owned(), Some(plan(&resource)))
    } else {
        (format!("/v1/resources/{resource}"), None)
    };
    let asked = if plans { Invocation::Plan { resource } } else { Invocation::Owner { resource } };
    let op = stage.recorder.invoke("reads", Some(node), asked);
    let response = tokio::time::timeout(READ_TIMEOUT, stage.access.send_to_node(node, &path, body)).await;
    let reached = !matches!(response, Ok(Err(SendError::NotSent(_))));
    let (revision, outcome) = match response {
        Ok(Ok(response)) => (revision(&response), read(&response, plans)),
        Ok(Err(SendError::NotSent(why))) => (None, Outcome::Failed { why }),
        Ok(Err(SendError::NoAnswer(why))) => (None, Outcome::Unknown { why }),
        Err(_) => (None, Outcome::Unknown { why: format!("no response within {READ_TIMEOUT:?}") }),
    };
    stage.recorder.complete(op, revision, outcome);
    reached
}

fn plan(resource: &ResourceId) -> Bytes {
    let write_set = serde_json::json!([{"scope": resource, "mode": "exclusive"}]);
    serde_json::json!({"jobs": [{"name": "chaos", "write_set": write_set}]}).to_string().into()
}

fn revision(response: &http::Response<Bytes>) -> Option<String> {
    response.headers().get(REVISION_HEADER)?.to_str().ok().map(str::to_owned)
}

fn read(response: &http::Response<Bytes>, plans: bool) -> Outcome {
    let unreadable = |error: serde_json::Error| Outcome::Unknown {
        why: format!("failed to parse the response with status {}: {error}", response.status()),
    };
    if !response.status().is_success() {
        return serde_json::from_slice::<Problem>(response.body())
            .map_or_else(unreadable, |problem| refused(&problem));
    }
    let holders = if plans {
        serde_json::from_slice::<Planned>(response.body()).map(|planned| {
            let by = planned.blocked.into_iter().flat_map(|job| job.by);
            by.map(|blocker| Holding { lease: blocker.lease, fence: None }).collect()
        })
    } else {
        serde_json::from_slice::<Resource>(response.body()).map(|resource| {
            let holders = resource.holders.into_iter();
            holders.map(|holder| Holding { lease: holder.lease, fence: Some(holder.fence) }).collect()
        })
    };
    holders.map_or_else(unreadable, |mut holders: Vec<_>| {
        holders.sort();
        Outcome::Owners { holders }
    })
}

fn refused(problem: &Problem) -> Outcome {
    // A read has no effect, so an unknown outcome counts as a failure.
    match problem.applied {
        Some(Applied::No | Applied::Unknown) => Outcome::Failed { why: problem.to_string() },
        None => Outcome::Refused { code: problem.error, reason: problem.reason },
    }
}
