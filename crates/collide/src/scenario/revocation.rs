//! Writes under a revoked lease that has no successor. A service can reject them only if it follows the
//! fences stream, which is optional, so a failure is a warning unless the routes file requires the stream.
use crate::{
    context::{Abort, ScenarioContext},
    report::Severity,
};
use ringfence_protocol::{ErrorCode, Mode};
use std::time::Duration;
use tokio::time::sleep;

/// The time that each round gives the service to learn of the revocation. The last round runs only if the
/// stream is required, so that a service without it does not slow down every test.
const DELAYS_MS: &[u64] = &[100, 1000, 5000];

pub(super) async fn revoked(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    if context.kit.routes.follows_revocations == Some(true) {
        return check_modes(context, DELAYS_MS).await;
    }
    match check_modes(context, &DELAYS_MS[..2]).await {
        Ok(()) => {}
        Err(Abort::Unclear(why)) => context.unclear(why),
        Err(abort @ (Abort::Cluster(_) | Abort::Skip(_))) => return Err(abort),
    }
    for finding in &mut context.findings {
        finding.weight = finding.weight.min(Severity::Warning);
    }
    if !context.has_passed() {
        context.warn(
            "make the service follow the fences stream, with a `target` token; set `follows_revocations` in \
             the routes file to true to require that, or to false to skip this scenario",
        );
    }
    Ok(())
}

/// A guard rejects an exclusive lease by its fence and any other by its ID, so both need a test.
async fn check_modes(context: &mut ScenarioContext<'_>, delays_ms: &[u64]) -> Result<(), Abort> {
    check_mode(context, Mode::Exclusive, "an exclusive lease", delays_ms).await?;
    if context.has_passed() {
        check_mode(context, Mode::Optimistic, "an optimistic lease", delays_ms).await?;
    }
    Ok(())
}

/// A write may overtake the revocation and, for example, delete the resource. Each round therefore starts
/// again with a new lease, and only the last round is reported.
async fn check_mode(
    context: &mut ScenarioContext<'_>,
    mode: Mode,
    lease: &str,
    delays_ms: &[u64],
) -> Result<(), Abort> {
    let (findings, shown) = (context.findings.len(), context.shown.len());
    for &delay_ms in delays_ms {
        context.findings.truncate(findings);
        context.shown.truncate(shown);
        context.change_resource().await?;
        let grant = context.grant(context.kit.a, mode).await?;
        context.prepare(&grant).await?;
        let seen = context.read("A").await?;
        context.revoke(&grant).await?;
        sleep(Duration::from_millis(delay_ms)).await;
        let late = context.draft(&grant, &seen);
        let response = context.send("A", &late).await?;
        let what = format!("a write {delay_ms} ms after the revocation of {lease}");
        context.expect_rejected(&what, &response, ErrorCode::StaleFence);
        if response.status >= 300 {
            return context.expect_unchanged(&seen).await;
        }
    }
    Ok(())
}
