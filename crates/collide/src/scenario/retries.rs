//! Retry scenarios. A write sent several times must take effect once, and the client must learn its outcome.
use crate::{
    context::{Abort, ScenarioContext, format_status, has_code, is_replay},
    draft::Draft,
};
use ringfence_protocol::{ErrorCode, Mode};

/// Duplicates per round. Over all rounds, enough to expose a non-atomic lookup and claim of the key.
const COPIES: usize = 8;
const ROUNDS: usize = 8;

pub(super) async fn lost_response(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen);
    let first = context.send_and_drop_response("A", &draft).await?;
    context.competing_write(context.kit.b, &b).await?;
    let theirs = context.read("B").await?;
    let again = context.send("A", &draft).await?;
    context.expect_same_response("A's retry", &first, &again);
    context.expect_unchanged(&theirs).await
}

pub(super) async fn copies(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context
        .rounds(ROUNDS, async |context| {
            // Recreate the resource in case the previous round deleted it.
            context.prepare(&a).await?;
            let seen = context.read("A").await?;
            let draft = context.draft(&a, &seen);
            let copies = vec![("A", draft.clone()); COPIES];
            let responses = context.send_concurrently(&copies).await?;
            let ran =
                responses.iter().filter(|response| response.status < 300 && !is_replay(response)).count();
            context.expect(ran <= 1, format!("{COPIES} duplicates sent, {ran} executed"));
            if ran == 0 {
                context.unclear("no duplicate received an original (non-replayed) response");
            }
            let odd = responses.iter().find(|response| {
                response.status >= 300
                    && !has_code(response, ErrorCode::OperationInProgress)
                    && response.status != 503
            });
            if let Some(odd) = odd {
                context.unclear(format!(
                    "a duplicate did not return the outcome of the write: {}",
                    format_status(odd)
                ));
            }
            expect_idempotent_retry(context, "A", &draft).await
        })
        .await
}

pub(super) async fn restart(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let first = context.kit.new_run("A").await?;
    let grant = context.grant(first, Mode::Optimistic).await?;
    context.prepare(&grant).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&grant, &seen);
    context.send_and_disconnect("A", &draft).await?;
    context.kit.end_run(first).await?;
    let second = context.kit.new_run("A again").await?;
    let grant = context.grant(second, Mode::Optimistic).await?;
    let draft = draft.with_grant(&grant);
    // Only the service knows whether the first request took effect.
    let again = context.send_until_settled(second.name, &draft).await?;
    context.expect_accepted("the retry by a new run", &again);
    expect_idempotent_retry(context, second.name, &draft).await?;
    context.kit.end_run(second).await
}

/// Checks that retrying a completed write returns the original response and changes nothing.
pub(super) async fn expect_idempotent_retry(
    context: &mut ScenarioContext<'_>,
    who: &'static str,
    draft: &Draft,
) -> Result<(), Abort> {
    let done = context.read("anybody").await?;
    let again = context.send_until_settled(who, draft).await?;
    context.expect_replayed("a retry of the completed write", &again);
    context.expect_unchanged(&done).await
}

pub(super) async fn altered(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let first = context.draft(&a, &seen);
    let response = context.send("A", &first).await?;
    context.require(
        response.status < 300,
        &format!("A's valid write was rejected: {}", format_status(&response)),
    )?;
    // Use the current version, so that only the key can cause a rejection.
    let seen = context.read("A").await?;
    let other = context.draft(&a, &seen).with_key_of(&first);
    let response = context.send("A", &other).await?;
    context.expect_rejected(
        "a different payload with the same key",
        &response,
        ErrorCode::FingerprintConflict,
    );
    context.expect_unchanged(&seen).await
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

pub(super) async fn no_key(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen).without_key();
    let response = context.send("A", &draft).await?;
    context.expect_rejected("a write without a key", &response, ErrorCode::IdempotencyKeyMissing);
    context.expect_unchanged(&seen).await
}
