//! The facts of a git request, and the outcome of a push.
use super::{Facts, Request, segments};
pub(crate) use crate::syntax::git::*;
use ringfence_protocol::{Problem, gateway::AttemptOutcome};

pub(super) const FACTS: &[&str] = &["probe", "ref", "report", "repository"];

pub(super) fn inspect(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    let path = format!("/{}", segments(request.path).join("/"));
    let Some(repository) = ENDPOINTS.iter().find_map(|endpoint| path.strip_suffix(endpoint)) else {
        return Ok(facts);
    };
    // Servers find one repository with or without these endings, and most ignore case.
    let repository = repository.to_lowercase();
    let repository = repository.trim_end_matches(".git").trim_end_matches('/').trim_end_matches(".git");
    facts.add("repository", repository.trim_start_matches('/'));
    if !path.ends_with("/git-receive-pack") {
        return Ok(facts);
    }
    let push = Push::parse(request.plain_start()?)?;
    facts.flag("probe", push.updates.is_empty());
    facts.flag("report", push.has("report-status"));
    facts.summary = Some(push.summary(repository.trim_start_matches('/'), &[]));
    facts.push = Some(push.clone());
    for update in push.updates {
        facts.shown.push((update.name.clone(), update.describe(usize::MAX)));
        facts.add("ref", update.name);
    }
    facts.shown.extend(push.options.into_iter().map(|option| ("push-option".to_owned(), option)));
    Ok(facts)
}

/// Reads the report of a push, which has the status 200 even if the server rejected every ref.
pub(super) fn outcome(body: &[u8]) -> AttemptOutcome {
    let lines = report(body);
    let has = |status| lines.iter().flatten().any(|line| line.starts_with(status));
    match (has("ok "), has("ng ")) {
        (true, _) => AttemptOutcome::Succeeded,
        (false, true) => AttemptOutcome::Failed,
        (false, false) => AttemptOutcome::Unknown,
    }
}
