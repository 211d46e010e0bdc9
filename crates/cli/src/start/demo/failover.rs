//! Scenario 3: the leader is killed while a lease is held.
use super::{
    context::{Actor, DemoContext, GrantedLease, expect},
    verdict::Verdict,
    wire::{Request, print_line},
};
use crate::shared::failure::Failure;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

pub(super) async fn run_scenario(context: &mut DemoContext) -> Result<Verdict, Failure> {
    print_line("\n== 3. The leader is killed while a lease is held: the lease survives with the same fence")?;
    let a = context.actor("A", "roll out a1b2c3").await?;
    let b = context.actor("B", "rotate the certificate").await?;
    let held = context.hold(&a, "release/prod-eu").await?;
    let dead = kill_leader(context).await?;
    let leader = wait_for_leader(context, dead).await?;
    print_line(&format!("   Node {leader} is the new leader."))?;
    let path = format!("/v1/leases/{}", held.lease);
    let read = Request::new("GET", context.api(&path))
        .bearer(&a.token)
        .show_with_retry("A reads its lease from another node")
        .await?;
    let renew = Request::new("POST", context.api(&format!("{path}/renew"))).bearer(&a.token).json(json!({}));
    let renewed = renew.show_with_retry("A renews its lease").await?;
    let next = context.hold(&b, "release/prod-us").await?;
    finish(context, [(&a, &held), (&b, &next)]).await?;

    let fence = held.fence;
    let same = |response: &super::wire::Response| {
        response.status == 200
            && response.text("state") == "held"
            && response.body["fence"].as_u64() == Some(fence)
    };
    let mut verdict = Verdict::new("leader lost");
    verdict.expect(leader != dead, format!("node {dead} was killed, node {leader} is the leader"));
    verdict.expect(
        same(&read),
        format!("the lease, read from another node: {} with fence {}", read.verdict(), read.body["fence"]),
    );
    verdict.expect(
        same(&renewed),
        format!("renewed: {} with fence {}", renewed.verdict(), renewed.body["fence"]),
    );
    verdict.expect(next.fence > fence, format!("the next grant has fence {}", next.fence));
    Ok(verdict)
}

async fn finish(context: &DemoContext, held: [(&Actor, &GrantedLease); 2]) -> Result<(), Failure> {
    for (actor, held) in held {
        context.release(actor, held).await?;
    }
    Ok(())
}

/// Kills the leader, waits for it to exit, and removes it from the node list.
async fn kill_leader(context: &mut DemoContext) -> Result<u64, Failure> {
    let status = expect(
        context.orchestrator_request("GET", "/v1/cluster").send().await?,
        200,
        "reading the cluster status",
    )?;
    let leader = status.body["leader"].as_u64();
    let at = context.nodes.iter().position(|node| Some(node.id) == leader);
    let node = context
        .nodes
        .remove(at.ok_or_else(|| Failure::Local("the cluster has no leader; see the node logs".to_owned()))?);
    let pid = i32::try_from(node.pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| Failure::Local(format!("node {} has no pid", node.id)))?;
    print_line(&format!("   The leader, node {}, is killed with SIGKILL.", node.id))?;
    kill_process(pid, Signal::KILL).map_err(|error| Failure::local("failed to kill the leader", error))?;
    let gone = async {
        while test_kill_process(pid).is_ok() {
            tokio::time::sleep(POLL).await;
        }
    };
    timeout(TIMEOUT, gone)
        .await
        .map_err(|_| Failure::Local(format!("process {} did not exit after SIGKILL", node.pid)))?;
    Ok(node.id)
}

/// Waits until a surviving node reports a new leader.
async fn wait_for_leader(context: &DemoContext, dead: u64) -> Result<u64, Failure> {
    let led = async {
        loop {
            let known = context.orchestrator_request("GET", "/v1/cluster").send().await;
            let leader = known.ok().and_then(|status| status.body["leader"].as_u64());
            match leader.filter(|leader| *leader != dead) {
                Some(leader) => return leader,
                None => tokio::time::sleep(POLL).await,
            }
        }
    };
    timeout(TIMEOUT, led)
        .await
        .map_err(|_| Failure::Local("the remaining nodes did not elect a leader; see their logs".to_owned()))
}
