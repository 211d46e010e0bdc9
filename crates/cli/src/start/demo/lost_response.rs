//! Scenario 4: the response to an acquire request is lost, and the client retries.
use super::{
    context::{Actor, DemoContext, GrantedLease, expect},
    verdict::Verdict,
    wire::print_line,
};
use crate::shared::failure::Failure;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);
const SCOPE: &str = "release/prod-ap";

pub(super) async fn run_scenario(context: &DemoContext) -> Result<Verdict, Failure> {
    print_line("\n== 4. The response to an acquire request is lost: a retry returns the same lease")?;
    let a = context.actor("A", "roll out d4e5f6").await?;
    let b = context.actor("B", "update another policy").await?;
    let request = context.acquire_request(&a, SCOPE);
    let connection = request.start().await.map_err(|error| Failure::local("sending", error))?;
    let granted = wait_for_grant(context, &a).await?;
    drop(connection);
    request.print(&format!("A requests an exclusive lease on {SCOPE}"), "the connection is lost")?;
    let again =
        expect(request.show_with_retry("A retries with the same idempotency key").await?, 201, "the retry")?;
    let replayed = again.header("idempotency-replayed") == Some("true");
    let leases = leases(context, &a).await?;
    let next = context.hold(&b, "release/prod-sa").await?;
    context.release(&a, &GrantedLease::from(&again)?).await?;
    context.release(&b, &next).await?;

    let fence = again.body["fence"].as_u64().unwrap_or(0);
    let mut verdict = Verdict::new("lost response");
    verdict.expect(replayed, format!("the retry: 201, Idempotency-Replayed: {replayed}"));
    verdict.expect(
        again.body["id"] == granted["id"] && again.body["fence"] == granted["fence"],
        format!(
            "granted {} with fence {}, the retry returned {} with fence {fence}",
            granted["id"], granted["fence"], again.body["id"]
        ),
    );
    verdict.expect(leases.len() == 1, format!("leases of the run: {}", leases.len()));
    verdict.expect(next.fence == fence + 1, format!("the next grant has fence {}", next.fence));
    Ok(verdict)
}

async fn leases(context: &DemoContext, actor: &Actor) -> Result<Vec<Value>, Failure> {
    let list = context.orchestrator_request("GET", &format!("/v1/leases?run={}", actor.run)).send().await?;
    Ok(expect(list, 200, "listing leases")?.body["items"].as_array().cloned().unwrap_or_default())
}

async fn wait_for_grant(context: &DemoContext, actor: &Actor) -> Result<Value, Failure> {
    let granted = async {
        loop {
            match leases(context, actor).await?.into_iter().next() {
                Some(lease) => return Ok(lease),
                None => tokio::time::sleep(POLL).await,
            }
        }
    };
    timeout(TIMEOUT, granted)
        .await
        .map_err(|_| Failure::Local("timed out waiting for the lease to be granted".to_owned()))?
}
