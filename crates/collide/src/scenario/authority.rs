//! Authorization scenarios. The version and idempotency key are always valid, so they cannot cause a
//! rejection.
use crate::context::{Abort, ScenarioContext};
use ringfence_protocol::{ErrorCode, Mode};

pub(super) async fn stale_fence(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant(play.kit.a, Mode::Exclusive).await?;
    play.prepare(&a).await?;
    play.read("A").await?;
    play.revoke(&a).await?;
    let b = play.grant(play.kit.b, Mode::Exclusive).await?;
    play.competing_write(play.kit.b, &b).await?;
    let theirs = play.read("A").await?;
    let late = play.draft(&a, &theirs);
    let response = play.send("A", &late).await?;
    let what = format!("a write with fence {} after one with {}", a.fence, b.fence);
    play.expect_rejected(&what, &response, ErrorCode::StaleFence);
    play.expect_unchanged(&theirs).await
}

pub(super) async fn other_scope(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let b = play.grant(play.kit.b, Mode::Optimistic).await?;
    play.prepare(&b).await?;
    let a = play.grant_elsewhere(play.kit.a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen);
    let response = play.send("A", &draft).await?;
    play.expect_rejected("a write under a grant for another resource", &response, ErrorCode::OutOfScope);
    play.expect_unchanged(&seen).await
}

pub(super) async fn no_grant(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let b = play.grant(play.kit.b, Mode::Optimistic).await?;
    play.prepare(&b).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&b, &seen).without_grant();
    let response = play.send("A", &draft).await?;
    play.expect_rejected("a write without a grant", &response, ErrorCode::PreconditionRequired);
    play.expect_unchanged(&seen).await
}

/// Checks missing and mismatched approvals. The write that creates the resource must not require approval
/// itself.
pub(super) async fn other_approval(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant_to_be_approved(play.kit.a).await?;
    let Some(statement) = &play.kit.approval else {
        return Err(Abort::Skip("no approval statement for another operation was provided".to_owned()));
    };
    play.prepare(&a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen);
    let response = play.send("A", &draft).await?;
    play.expect_rejected("a write without an approval", &response, ErrorCode::ApprovalRequired);
    play.expect_unchanged(&seen).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen).approved_by(statement);
    let response = play.send("A", &draft).await?;
    play.expect_rejected(
        "a write with the approval of another operation",
        &response,
        ErrorCode::ApprovalMismatch,
    );
    play.expect_unchanged(&seen).await
}

/// A service may reject a preview or answer it, but must not write.
pub(super) async fn preview(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let grant = play.grant(play.kit.a, Mode::Exclusive).await?;
    play.prepare(&grant).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&grant, &seen).into_preview();
    play.send("A", &draft).await?;
    play.expect_unchanged(&seen).await
}
