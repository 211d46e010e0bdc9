//! The files that the merge of a pull request changes, so that a rule on other files does not hold it.
use super::review::get_list;
use crate::{
    check::{Reader, reach},
    preset::effects::Values,
    protocols::github::facts::Fact,
};
use ringfence_protocol::{Problem, api::RuleCondition, gateway::WriteTarget};
use serde_json::Value;

/// The maximum that GitHub allows.
const PAGE_SIZE: usize = 100;
/// A larger pull request counts as a change of every file.
const MAX_PAGES: usize = 5;

/// Returns `None` unless the list is complete.
async fn list(reader: Reader<'_>, pull: &str) -> Result<Option<Vec<Value>>, Problem> {
    let mut files = Vec::new();
    for page in 1..=MAX_PAGES {
        let query = format!("?per_page={PAGE_SIZE}&page={page}");
        let Value::Array(found) = get_list(reader, &format!("{pull}/files"), &query).await? else { break };
        let is_last = found.len() < PAGE_SIZE;
        files.extend(found);
        if is_last {
            return Ok(Some(files));
        }
    }
    Ok(None)
}

/// Returns a target for each path that a file has before or after the merge, like `all` but for that path.
fn targets_of(file: &Value, contents: &str, all: &WriteTarget) -> Option<Vec<WriteTarget>> {
    let target = |path: &str, is_deleted: bool| {
        Some(WriteTarget {
            scope: reach::scope(contents, (path, false)).ok()?,
            actions: reach::actions(&[if is_deleted { "delete" } else { "update" }]),
            conditions: Vec::from_iter(is_deleted.then_some(RuleCondition::Delete)),
            possible: Vec::new(),
            ..all.clone()
        })
    };
    let mut targets = vec![target(file["filename"].as_str()?, file["status"] == "removed")?];
    if file["status"] == "renamed" {
        targets.push(target(file["previous_filename"].as_str()?, true)?);
    }
    Some(targets)
}

/// Replaces the target for all files with those of the pull request, if it is merged now and GitHub lists them.
pub(super) async fn narrow(
    reader: Reader<'_>,
    found: &[Values],
    targets: &mut Vec<WriteTarget>,
) -> Result<(), Problem> {
    let (call, [values]) = (reader.call(), found) else { return Ok(()) };
    let repository = values.get("repository").or(call.facts.get(Fact::Repository).first());
    let Some((repository, number)) = repository.zip(values.get("number")) else { return Ok(()) };
    let contents = format!("{}/{}/contents", reach::root(call), repository.to_lowercase());
    let all_files = reach::scope(&contents, ("", true))?;

    // A pull request that merges later, into any branch, can have other files by then.
    let is_deferred = targets.iter().any(|it| it.scope.as_str().ends_with("/refs/heads/**"));
    let Some(position) = targets.iter().position(|it| it.scope == all_files).filter(|_| !is_deferred) else {
        return Ok(());
    };

    let Some(files) = list(reader, &format!("{repository}/pulls/{number}")).await? else { return Ok(()) };
    let exact = files.iter().map(|file| targets_of(file, &contents, &targets[position]));
    if let Some(exact) = exact.collect::<Option<Vec<_>>>() {
        targets.splice(position..=position, exact.concat());
    }
    Ok(())
}
