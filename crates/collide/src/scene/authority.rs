//! Who may write at all. Version and key are always right here, so that nothing but the grant can be refused.
use crate::play::{Play, Stop};
use ringfence_protocol::{ErrorCode, Mode};

pub(super) async fn stale_fence(play: &mut Play<'_>) -> Result<(), Stop> {
    let a = play.grant(play.kit.a, Mode::Exclusive).await?;
    play.prepare(&a).await?;
    play.read("A").await?;
    play.revoke(&a).await?;
    let b = play.grant(play.kit.b, Mode::Exclusive).await?;
    play.written_by(play.kit.b, &b).await?;
    let theirs = play.read("A").await?;
    let late = play.draft(&a, &theirs);
    let answer = play.send("A", &late).await?;
    let what = format!("a write with fence {} after one with {}", a.fence, b.fence);
    play.refused(&what, &answer, ErrorCode::StaleFence);
    play.unchanged_since(&theirs).await
}

pub(super) async fn other_scope(play: &mut Play<'_>) -> Result<(), Stop> {
    let b = play.grant(play.kit.b, Mode::Optimistic).await?;
    play.prepare(&b).await?;
    let a = play.grant_elsewhere(play.kit.a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen);
    let answer = play.send("A", &draft).await?;
    play.refused("a write under a grant for another resource", &answer, ErrorCode::OutOfScope);
    play.unchanged_since(&seen).await
}

pub(super) async fn no_grant(play: &mut Play<'_>) -> Result<(), Stop> {
    let b = play.grant(play.kit.b, Mode::Optimistic).await?;
    play.prepare(&b).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&b, &seen).without_grant();
    let answer = play.send("A", &draft).await?;
    play.refused("a write without a grant", &answer, ErrorCode::PreconditionRequired);
    play.unchanged_since(&seen).await
}

/// Prepared and judged with two writes: the first of the service's makes the resource, and needs no approval itself.
pub(super) async fn other_approval(play: &mut Play<'_>) -> Result<(), Stop> {
    let a = play.grant_to_be_approved(play.kit.a).await?;
    let Some(statement) = &play.kit.approval else {
        return Err(Stop::Skip("no approval of another operation was given".to_owned()));
    };
    play.prepare(&a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen);
    let answer = play.send("A", &draft).await?;
    play.refused("a write without an approval", &answer, ErrorCode::ApprovalRequired);
    play.unchanged_since(&seen).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen).approved_by(statement);
    let answer = play.send("A", &draft).await?;
    play.refused("a write with the approval of another operation", &answer, ErrorCode::ApprovalMismatch);
    play.unchanged_since(&seen).await
}

/// A service may reject a preview or answer it, but must not write.
pub(super) async fn preview(play: &mut Play<'_>) -> Result<(), Stop> {
    let grant = play.grant(play.kit.a, Mode::Exclusive).await?;
    play.prepare(&grant).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&grant, &seen).into_preview();
    play.send("A", &draft).await?;
    play.unchanged_since(&seen).await
}
