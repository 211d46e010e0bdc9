//! Version scenarios. A client must not overwrite a version that it has not read.
use crate::{
    context::{Abort, Grant, ResourceSnapshot, ScenarioContext, format_status, format_version, has_code},
    draft::Draft,
    routes::{Expect, render_text},
};
use ringfence_protocol::{ErrorCode, Mode};

/// Writers per round. Over all rounds, enough to expose a non-atomic check and write.
const WRITERS: usize = 8;
const ROUNDS: usize = 8;
/// Number of reads concurrent with one write.
const READERS: usize = 8;

/// Checks that a valid write is accepted, is visible to reads and changes the version.
pub(super) async fn proper(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let before = context.read("A").await?;
    let draft = context.draft(&a, &before);
    let response = context.send_first("A", &draft).await?;
    let taken = response.status < 300;
    if !taken {
        context.unclear(format!("a valid write was rejected: {}", format_status(&response)));
        return Ok(());
    }
    context.expect(true, format!("the write was accepted: {}", format_status(&response)));
    let after = context.read("A").await?;
    if context.write.varies() && !draft.marker.is_in(&after.body) {
        context.unclear(format!("the written value ({}) is missing from the read response", draft.marker));
    }
    if after == before {
        context.unclear("the write did not change the resource");
    } else if before.version.is_some() && before.version == after.version {
        context.expect(false, format!("the version did not change: {}", format_version(&after)));
    }
    if context.write.varies() && context.write.expect != Expect::None && after.version.is_some() {
        check_torn_reads(context, &a).await?;
    }
    Ok(())
}

/// Checks for torn reads. Old content paired with a new version causes a lost update that no precondition
/// detects.
async fn check_torn_reads(context: &mut ScenarioContext<'_>, grant: &Grant) -> Result<(), Abort> {
    context
        .rounds(ROUNDS, async |context| {
            let before = context.read("A").await?;
            let draft = context.draft(grant, &before);
            let reads = context.read_during_write(&draft, READERS).await?;
            let torn =
                reads.iter().find(|seen| seen.version != before.version && !draft.marker.is_in(&seen.body));
            let what = torn.map_or_else(
                || "every concurrent read returned content matching its version".to_owned(),
                |seen| format!("the old content was read with the new {}", format_version(seen)),
            );
            context.expect(torn.is_none(), what);
            Ok(())
        })
        .await
}

pub(super) async fn first_test(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let read_by_a = context.read("A").await?;
    let read_by_b = context.read("B").await?;
    context.require(read_by_a == read_by_b, "two reads differ without an intervening write")?;
    let drafts = [("A", context.draft(&a, &read_by_a)), ("B", context.draft(&b, &read_by_b))];
    one_wins(context, &drafts).await
}

pub(super) async fn race(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    context.rounds(ROUNDS, async |context| race_once(context, &a, &b).await).await
}

/// A resource that does not exist has no row to lock, so a check that protects updates can still fail here.
pub(super) async fn create_race(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let round = async |context: &mut ScenarioContext<'_>| {
        context.change_resource().await?;
        let a = context.grant(context.kit.a, Mode::Optimistic).await?;
        let b = context.grant(context.kit.b, Mode::Optimistic).await?;
        race_once(context, &a, &b).await
    };
    context.rounds(ROUNDS, round).await
}

async fn race_once(context: &mut ScenarioContext<'_>, a: &Grant, b: &Grant) -> Result<(), Abort> {
    let seen = context.read("all").await?;
    let writers = [("A", a), ("B", b)].into_iter().cycle().take(WRITERS);
    let drafts: Vec<_> = writers.map(|(name, grant)| (name, context.draft(grant, &seen))).collect();
    one_wins(context, &drafts).await
}

/// Sends concurrent writes from one version, and checks that exactly one is accepted and stored.
async fn one_wins(context: &mut ScenarioContext<'_>, drafts: &[(&'static str, Draft)]) -> Result<(), Abort> {
    let responses = context.send_concurrently(drafts).await?;
    let taken: Vec<&Draft> = drafts
        .iter()
        .zip(&responses)
        .filter(|(_, response)| response.status < 300)
        .map(|((_, draft), _)| draft)
        .collect();
    context.expect(
        taken.len() <= 1,
        format!("{} writes from one version, {} accepted", drafts.len(), taken.len()),
    );
    if taken.is_empty() {
        context.unclear("no write was accepted");
    }
    for response in responses.iter().filter(|response| response.status >= 300) {
        // The service did not get to the version: it was busy, or the winner's external effect was still running.
        if response.status == 503 || has_code(response, ErrorCode::OperationInProgress) {
            continue;
        }

        // Report each distinct rejection once.
        let before = context.findings.len();
        context.expect_rejected("a write with a stale version", response, ErrorCode::StaleVersion);
        if context.findings[..before].contains(&context.findings[before]) {
            context.findings.pop();
        }
    }
    let after = context.read("anybody").await?;
    let there = drafts.iter().filter(|(_, draft)| draft.marker.is_in(&after.body)).count();
    if let [winner] = taken[..] {
        let permission = there == 1 && winner.marker.is_in(&after.body);
        context.expect(
            permission,
            if permission {
                "the accepted edit was stored"
            } else {
                "the stored content does not match the accepted edit"
            },
        );
    } else {
        context
            .expect(there == taken.len(), format!("{there} of {} accepted edits were stored", taken.len()));
    }
    Ok(())
}

pub(super) async fn paused(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    let b = context.grant(context.kit.b, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let read_by_a = context.read("A").await?;
    context.competing_write(context.kit.b, &b).await?;
    let theirs = context.read("B").await?;
    check_late_write(context, &a, (&read_by_a, &theirs), "B's write").await
}

pub(super) async fn outside_edit(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Exclusive).await?;
    context.prepare(&a).await?;
    let read_by_a = context.read("A").await?;

    let (marker, words) = (context.kit.marker(), context.kit.routes.outside_edit.iter().flatten());
    let command: Vec<_> = words.map(|word| render_text(word, &context.id, marker)).collect();
    super::crash::run(&command).await?;
    let theirs = context.read("person").await?;
    context.require(
        marker.is_in(&theirs.body),
        &format!("the value that `outside_edit` wrote ({marker}) is missing from the read response"),
    )?;
    check_late_write(context, &a, (&read_by_a, &theirs), "the outside edit").await
}

/// Checks that A cannot write from what it read before another edit, but can after rereading.
async fn check_late_write(
    context: &mut ScenarioContext<'_>,
    a: &Grant,
    (before, after): (&ResourceSnapshot, &ResourceSnapshot),
    edit: &str,
) -> Result<(), Abort> {
    let late = context.draft(a, before);
    let response = context.send("A", &late).await?;
    context.expect_rejected(
        &format!("A's write based on the version before {edit}"),
        &response,
        ErrorCode::StaleVersion,
    );
    context.expect_unchanged(after).await?;
    // Confirm that the stale version was the only reason for the rejection.
    let seen = context.read("A").await?;
    let fresh = context.draft(a, &seen);
    let response = context.send("A", &fresh).await?;
    context.expect_accepted("A's write after rereading", &response);
    Ok(())
}

pub(super) async fn unconditional(context: &mut ScenarioContext<'_>) -> Result<(), Abort> {
    let a = context.grant(context.kit.a, Mode::Optimistic).await?;
    context.prepare(&a).await?;
    let seen = context.read("A").await?;
    let draft = context.draft(&a, &seen);
    let response = context.send("A", &draft.unconditional()).await?;
    context.expect_rejected("a write without a version", &response, ErrorCode::PreconditionRequired);
    context.expect_unchanged(&seen).await?;
    if context.write.expect == Expect::default() {
        check_wildcard_preconditions(context, &draft, &seen).await?;
    }
    Ok(())
}

/// Checks that wildcard preconditions cannot overwrite an existing resource (RFC 9110 §13.1).
async fn check_wildcard_preconditions(
    context: &mut ScenarioContext<'_>,
    draft: &Draft,
    seen: &ResourceSnapshot,
) -> Result<(), Abort> {
    for (header, what, code) in [
        ("If-Match", "a write with `If-Match: *`", ErrorCode::PreconditionRequired),
        ("If-None-Match", "a request to create an existing resource", ErrorCode::StaleVersion),
    ] {
        let now = context.read("A").await?;
        if now.version.is_none() {
            return context.require(seen.version.is_none(), "the resource no longer exists");
        }
        let mut draft = draft.clone();
        draft.expect(header, "*");
        let response = context.send("A", &draft).await?;

        // A route with read positions needs no version, so it can call `If-Match: *` invalid instead.
        let is_invalid = header == "If-Match"
            && now.position.is_some()
            && has_code(&response, ErrorCode::InvalidPrecondition);
        context.expect_rejected(
            what,
            &response,
            if is_invalid { ErrorCode::InvalidPrecondition } else { code },
        );
        context.expect_unchanged(&now).await?;
    }
    Ok(())
}
