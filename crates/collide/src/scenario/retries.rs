//! Retry scenarios. A write sent several times must take effect once, and the client must learn its outcome.
use crate::{
    context::{Abort, ScenarioContext, format_status, has_code, is_replay},
    draft::Draft,
};
use ringfence_protocol::{ErrorCode, Mode};

/// Duplicates per round. Over all rounds, enough to expose a non-atomic lookup and claim of the key.
const COPIES: usize = 8;
const ROUNDS: usize = 8;

pub(super) async fn lost_response(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant(play.kit.a, Mode::Optimistic).await?;
    let b = play.grant(play.kit.b, Mode::Optimistic).await?;
    play.prepare(&a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen);
    let first = play.send_and_drop_response("A", &draft).await?;
    play.competing_write(play.kit.b, &b).await?;
    let theirs = play.read("B").await?;
    let again = play.send("A", &draft).await?;
    play.expect_same_response("A's retry", &first, &again);
    play.expect_unchanged(&theirs).await
}

pub(super) async fn copies(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant(play.kit.a, Mode::Optimistic).await?;
    play.rounds(ROUNDS, async |play| {
        // Recreate the resource in case the previous round deleted it.
        play.prepare(&a).await?;
        let seen = play.read("A").await?;
        let draft = play.draft(&a, &seen);
        let copies = vec![("A", draft.clone()); COPIES];
        let responses = play.send_concurrently(&copies).await?;
        let ran = responses.iter().filter(|response| response.status < 300 && !is_replay(response)).count();
        play.expect(ran <= 1, format!("{COPIES} duplicates sent, {ran} executed"));
        if ran == 0 {
            play.unclear("no duplicate received an original (non-replayed) response");
        }
        let odd = responses.iter().find(|response| {
            response.status >= 300
                && !has_code(response, ErrorCode::OperationInProgress)
                && response.status != 503
        });
        if let Some(odd) = odd {
            play.unclear(format!(
                "a duplicate did not return the outcome of the write: {}",
                format_status(odd)
            ));
        }
        expect_idempotent_retry(play, "A", &draft).await
    })
    .await
}

pub(super) async fn restart(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let first = play.kit.new_run("A").await?;
    let grant = play.grant(first, Mode::Optimistic).await?;
    play.prepare(&grant).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&grant, &seen);
    play.send_and_disconnect("A", &draft).await?;
    play.kit.end_run(first).await?;
    let second = play.kit.new_run("A again").await?;
    let grant = play.grant(second, Mode::Optimistic).await?;
    let draft = draft.with_grant(&grant);
    // Only the service knows whether the first attempt took effect.
    let again = play.send_until_settled(second.name, &draft).await?;
    play.expect_accepted("the retry by a new run", &again);
    expect_idempotent_retry(play, second.name, &draft).await?;
    play.kit.end_run(second).await
}

/// Checks that retrying a completed write returns the original response and changes nothing.
pub(super) async fn expect_idempotent_retry(
    play: &mut ScenarioContext<'_>,
    who: &'static str,
    draft: &Draft,
) -> Result<(), Abort> {
    let done = play.read("anybody").await?;
    let again = play.send_until_settled(who, draft).await?;
    play.expect_replayed("a retry of the completed write", &again);
    play.expect_unchanged(&done).await
}

pub(super) async fn altered(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant(play.kit.a, Mode::Optimistic).await?;
    play.prepare(&a).await?;
    let seen = play.read("A").await?;
    let first = play.draft(&a, &seen);
    let response = play.send("A", &first).await?;
    play.require(
        response.status < 300,
        &format!("A's valid write was rejected: {}", format_status(&response)),
    )?;
    // Use the current version, so that only the key can cause a rejection.
    let seen = play.read("A").await?;
    let other = play.draft(&a, &seen).with_key_of(&first);
    let response = play.send("A", &other).await?;
    play.expect_rejected("a different payload with the same key", &response, ErrorCode::FingerprintConflict);
    play.expect_unchanged(&seen).await
}

/// An input that is missing from the fingerprint is also missing from what an approver approves.
pub(super) async fn variants(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let grant = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&grant).await?;
    let seen = context.read("A").await?;
    let first = context.draft(&grant, &seen);
    let response = context.send("A", &first).await?;
    context.require(
        response.status < 300,
        &format!("A's valid write was rejected: {}", format_status(&response)),
    )?;
    let seen = context.read("A").await?;
    for variant in &context.write.variants {
        let response = context.send("A", &context.vary(first.clone(), variant)).await?;
        let what = format!("the same key with {variant}");
        if response.status == 400 {
            context.expect(true, format!("{what} was rejected: {}", format_status(&response)));
        } else {
            context.expect_rejected(&what, &response, ErrorCode::FingerprintConflict);
        }
    }
    context.expect_unchanged(&seen).await
}

pub(super) async fn no_key(play: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = play.grant(play.kit.a, Mode::Optimistic).await?;
    play.prepare(&a).await?;
    let seen = play.read("A").await?;
    let draft = play.draft(&a, &seen).without_key();
    let response = play.send("A", &draft).await?;
    play.expect_rejected("a write without a key", &response, ErrorCode::IdempotencyKeyMissing);
    play.expect_unchanged(&seen).await
}
