//! Whether a push is forced, and the commits that it adds and drops.
use super::{
    discard::Discards,
    files, object_id,
    pack::Commits,
    trace::{Trace, as_move, is_tag},
    trees::Files,
    updates,
};
use crate::{
    check::{Reader, preview::Review, reach},
    protocols::git::facts::{Fact, under_other_name},
    request::Call,
    syntax::git::{Push, Update},
};
use gix_hash::ObjectId;
use ringfence_protocol::{
    Problem,
    api::RuleCondition,
    gateway::{ReviewDepth, WriteTarget},
};

const MAX_SHOWN_REFS: usize = 8;
const MAX_SHOWN_COMMITS: usize = 30;
const MAX_SUBJECT: usize = 200;
/// `UPSTREAM/OWNER/REPOSITORY/refs`. A wider rule of the API's upstream was written for its own requests.
const REF_RULE_SEGMENTS: u8 = 4;

fn is_move(update: &Update) -> bool {
    as_move(update).is_some()
}

/// The results of tracing a push.
pub(super) struct Findings {
    /// The positions of the updates that drop commits.
    forced: Vec<usize>,
    discards: Option<Discards>,
    files: Option<Files>,
}

/// Returns the widest targets that the push could have, or with `findings` those that it has.
pub(super) fn targets(call: &Call<'_>, findings: Option<&Findings>) -> Result<Vec<WriteTarget>, Problem> {
    let forced = findings.map(|it| &it.forced);
    let renamed = call.facts.has(Fact::OtherName).then(|| under_other_name(call)).transpose()?;
    let mut targets = Vec::new();
    for (position, update) in updates(call).iter().enumerate() {
        let mut target = WriteTarget::new(
            call.resource_with("ref", &update.name)?.scope(),
            reach::actions(&[call.action().as_str()]),
        );

        let deletes = object_id(&update.new).is_none();
        if deletes {
            target.conditions.push(RuleCondition::Delete);
        }
        if forced.is_some_and(|all| all.contains(&position)) {
            target.conditions.push(RuleCondition::Force);
        }
        if forced.is_none() && is_move(update) {
            target.possible.push(RuleCondition::Force);
        }

        match findings.and_then(|it| it.discards.as_ref()?.by_update.get(&position)) {
            Some(commits) if commits.is_empty() => target.possible.push(RuleCondition::Discard),
            Some(_) => target.conditions.push(RuleCondition::Discard),
            None => {}
        }

        // A rule for the repository's other name applies too. A wider one has already had its turn.
        if let Some(renamed) = &renamed {
            let min_rule_segments = renamed
                .resource_with("ref", "")?
                .scope()
                .segments()
                .saturating_sub(1)
                .try_into()
                .unwrap_or(0);
            targets.push(WriteTarget {
                scope: renamed.resource_with("ref", &update.name)?.scope(),
                min_rule_segments,
                ..target.clone()
            });
        }

        // The rules on refs of an API upstream with the same host also apply, under that API's actions.
        let api_action = if deletes {
            "delete"
        } else if is_move(update) {
            "update"
        } else {
            "create"
        };
        for twin in &call.upstream.twins {
            let name = format!("{}/{}", call.value("repository")?, update.name);
            let scope = reach::scope(twin, (&name, false))?;
            targets.push(WriteTarget {
                scope,
                actions: reach::actions(&[api_action]),
                min_rule_segments: REF_RULE_SEGMENTS,
                ..target.clone()
            });
        }

        targets.push(target);
    }
    targets.extend(files::targets(call, findings.and_then(|it| it.files.as_ref()))?);
    Ok(targets)
}

fn log(commits: &Commits, tips: &[ObjectId]) -> Vec<String> {
    commits.walk(tips).commits.into_iter().map(|id| commits.describe(id, MAX_SUBJECT)).collect()
}

async fn describe_update(
    trace: &mut Trace<'_>,
    update: &Update,
    is_forced: bool,
) -> Result<Vec<String>, Problem> {
    let name = &update.name;
    let old = Vec::from_iter(object_id(&update.old));
    let Some(new) = object_id(&update.new) else { return Ok(vec![format!("@@ {name}: DELETED")]) };

    trace.resolve_deltas().await?;
    let (mut added, boundary) = (log(&trace.pushed, &[new]), trace.pushed.walk(&[new]).boundary);
    let dropped =
        if is_forced { log(&trace.server.history(&old, &boundary).await?, &old) } else { Vec::new() };

    // The pack leaves out the commits that the server has on another branch.
    let elsewhere: Vec<_> = boundary.into_iter().filter(|id| old.iter().any(|old| old != id)).collect();
    added.extend(log(&trace.server.history(&elsewhere, &old).await?, &elsewhere));

    let kind = match dropped.len() {
        0 if is_forced && is_tag(update) => "FORCED".to_owned(),
        0 if is_forced => "FORCED, and the commits that it drops are unknown".to_owned(),
        0 if old.is_empty() => "new ref".to_owned(),
        0 => "fast-forward".to_owned(),
        count => format!("FORCED, {count} dropped"),
    };

    let mut lines = vec![format!("@@ {name}: {kind}, {} added", added.len())];
    for (sign, commits) in [('-', dropped), ('+', added)] {
        lines.extend(commits.iter().take(MAX_SHOWN_COMMITS).map(|commit| format!("{sign}{commit}")));
        if commits.len() > MAX_SHOWN_COMMITS {
            lines.push(format!("{sign}… and at least {} more commits", commits.len() - MAX_SHOWN_COMMITS));
        }
    }
    Ok(lines)
}

/// The review has no state, because the request names the old commit of each ref.
pub(super) async fn review_push(reader: Reader<'_>, depth: ReviewDepth) -> Result<Review, Problem> {
    let call = reader.call();
    let all = updates(call);
    let Some(push) = call.facts.parsed::<Push>() else { return Ok(Review::default()) };

    let mut trace = Trace::of(reader).await?;
    let (mut forced, mut others) = (Vec::new(), Vec::new());
    for (position, update) in all.iter().enumerate() {
        // Git moves a tag only with `--force`.
        let is_forced = is_move(update) && (is_tag(update) || !trace.is_fast_forward(update).await?);
        if is_forced { &mut forced } else { &mut others }.push(position);
    }

    let files = Box::pin(trace.find_files()).await?;
    let findings = Findings { discards: trace.find_discards(&forced).await?, forced, files };
    let Findings { forced, discards, .. } = &findings;
    let mut review = Review {
        targets: Some(targets(call, Some(&findings))?),
        commits: discards.as_ref().map(|it| it.commits.clone()),
        advice: trace.server.doubt().or_else(|| discards.as_ref()?.advice(all)),
        ..Review::default()
    };
    if depth != ReviewDepth::Preview {
        return Ok(review);
    }

    // The forced updates come first, so that the limit hides them last.
    for position in forced.iter().chain(&others).take(MAX_SHOWN_REFS) {
        review.diff.extend(describe_update(&mut trace, &all[*position], forced.contains(position)).await?);
        let lost = discards.as_ref().and_then(|it| it.by_update.get(position)).into_iter().flatten();
        review.diff.extend(lost.take(MAX_SHOWN_COMMITS).map(|commit| format!("-another owner's: {commit}")));
    }
    if all.len() > MAX_SHOWN_REFS {
        review.diff.push(format!("@@ and {} more refs", all.len() - MAX_SHOWN_REFS));
    }

    if !forced.is_empty() {
        review.summary = Some(format!("Forced push: {}", push.summary(&call.value("repository")?, forced)));
    }
    if trace.server.doubt().is_some() {
        review
            .warnings
            .push("The server refused a query of its history, so the push may not be forced.".to_owned());
    }
    review.shows_body = true;
    if all.iter().any(|update| object_id(&update.new).is_some()) {
        review.warnings.push("The files in the commits are not shown.".to_owned());
    }
    Ok(review)
}
