//! Writes whose handler fails or misbehaves. The response must agree with what the service stored.
use crate::{
    context::{Abort, ScenarioContext, format_status},
    variation::Variation,
};
use ringfence_protocol::{ErrorCode, Mode};

pub(super) async fn faults(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    for fault in &context.write.faults {
        check_fault(context, fault).await?;
        context.release_leases().await;
        context.change_resource().await?;
    }
    Ok(())
}

async fn check_fault(context: &mut ScenarioContext<'_>, fault: &Variation) -> Result<(), Abort> {
    let former = context.grant(context.kit.a, Mode::Exclusive).await?;
    context.prepare(&former).await?;
    context.revoke(&former).await?;
    let current = context.grant(context.kit.b, Mode::Exclusive).await?;
    let before = context.read("B").await?;
    let draft = context.vary(context.draft(&current, &before), fault);
    let first = context.send("B", &draft).await?;
    let after = context.read("B").await?;
    let retry = context.send("B", &draft).await?;
    let what = format!("a write with {fault}");
    let returned = format!("{what} returned {}", format_status(&first));
    if first.status >= 300 {
        let is_unchanged = after == before && (retry.status < 300 || context.read("B").await? == before);
        let result = if is_unchanged { "changed nothing" } else { "changed the resource" };
        context.expect(is_unchanged, format!("{returned} and {result}"));
        if let Some(status) = fault.status.filter(|status| *status != first.status) {
            context.unclear(format!("{returned}; expected {status}"));
        }
    } else if let Some(status) = fault.status {
        context.expect(false, format!("{returned}; expected {status}"));
    } else {
        let is_stored = after != before && (!draft.has_marker() || draft.marker.is_in(&after.body));
        context
            .expect(is_stored, format!("{returned} and was {}stored", if is_stored { "" } else { "not " }));
        context.expect_same_response(&format!("the retry of {what}"), &first, &retry);
        context.expect_unchanged(&after).await?;
    }
    // A service may validate a request before it looks at the grant.
    if first.status != 400 {
        let seen = context.read("A").await?;
        let late = context.send("A", &context.draft(&former, &seen)).await?;
        context.expect_rejected(
            &format!("a former holder's write after {what}"),
            &late,
            ErrorCode::StaleFence,
        );
    }
    Ok(())
}
