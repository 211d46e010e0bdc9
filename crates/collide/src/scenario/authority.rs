//! Authorization scenarios. The version and idempotency key are always valid, so they cannot cause a
//! rejection.
use crate::context::{Abort, ScenarioContext};
use ringfence_protocol::{ErrorCode, Mode};

pub(super) async fn stale_fence(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Exclusive).await?;
    context.prepare(&a).await?;
    context.read("A").await?;
    context.revoke(&a).await?;
    let b = context.grant(context.kit.b, Mode::Exclusive).await?;
    context.competing_write(context.kit.b, &b).await?;
    let theirs = context.read("A").await?;
    let late = context.draft(&a, &theirs);
    let response = context.send("A", &late).await?;
    let what = format!("a write with fence {} after one with {}", a.fence, b.fence);
    context.expect_rejected(&what, &response, ErrorCode::StaleFence);
    context.expect_unchanged(&theirs).await
}

pub(super) async fn other_scope(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&b).await?;
    let a = context.grant_elsewhere(context.kit.a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen);
    let response = context.send("A", &draft).await?;
    context.expect_rejected("a write under a grant for another resource", &response, ErrorCode::OutOfScope);
    context.expect_unchanged(&seen).await
}

pub(super) async fn no_grant(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&b).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&b, &seen).without_grant();
    let response = context.send("A", &draft).await?;
    context.expect_rejected("a write without a grant", &response, ErrorCode::PreconditionRequired);
    context.expect_unchanged(&seen).await
}

/// Checks missing and mismatched approvals. The write that creates the resource must not require approval
/// itself.
pub(super) async fn other_approval(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant_to_be_approved(context.kit.a).await?;
    let Some(statement) = &context.kit.approval else {
        return Err(Abort::Skip("no approval statement for another operation was provided".to_owned()));
    };
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen);
    let response = context.send("A", &draft).await?;
    context.expect_rejected("a write without an approval", &response, ErrorCode::ApprovalRequired);
    context.expect_unchanged(&seen).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen).approved_by(statement);
    let response = context.send("A", &draft).await?;
    context.expect_rejected(
        "a write with the approval of another operation",
        &response,
        ErrorCode::ApprovalMismatch,
    );
    context.expect_unchanged(&seen).await
}

/// A service may reject a preview or answer it, but must not write.
pub(super) async fn preview(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let grant = context.grant(context.kit.a, Mode::Exclusive).await?;
    context.prepare(&grant).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&grant, &seen).into_preview();
    context.send("A", &draft).await?;
    context.expect_unchanged(&seen).await
}
