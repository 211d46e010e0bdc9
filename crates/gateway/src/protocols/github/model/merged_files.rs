//! The files that the merge of a pull request changes, so that a rule on other files does not hold it.
use super::{document, is_graphql, review::get_list};
use crate::{
    check::{Reader, reach},
    preset::effects::Values,
    protocols::github::facts::Fact,
    request::{Call, json},
};
use ringfence_protocol::{Problem, gateway::WriteTarget};
use serde_json::Value;

/// The maximum that GitHub allows.
const PAGE_SIZE: usize = 100;
/// A larger pull request counts as a change of every file.
const MAX_PAGES: usize = 5;
/// Trying one parses the document again.
const MAX_VARIABLES: usize = 8;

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
    let target = |path, is_deleted| reach::of_file(contents, path, is_deleted, all);
    let mut targets = vec![target(file["filename"].as_str()?, file["status"] == "removed")?];
    if file["status"] == "renamed" {
        targets.push(target(file["previous_filename"].as_str()?, true)?);
    }
    Some(targets)
}

/// Returns the body with a condition on the head commit, or `None` if the merge could have another head.
fn bound_to(call: &Call<'_>, head: &str) -> Option<String> {
    let text = call.body.text().map(|text| if text.trim().is_empty() { "{}" } else { text })?;
    ringfence_protocol::json::value_from_slice(text.as_bytes()).ok()?;
    if !is_graphql(call) {
        let bound = json::insert(text, "/sha", head).unwrap_or_else(|| text.to_owned());
        let is_bound = serde_json::from_str::<Value>(&bound).ok()?["sha"] == head;
        return (is_bound && call.path().ends_with("/merge") && call.query().is_empty()).then_some(bound);
    }

    // The document decides which variable is the input, if any.
    let is_bound = |text: &String| {
        let roots =
            document::root_fields(&serde_json::from_str(text).unwrap_or_default()).unwrap_or_default();
        matches!(&roots[..], [root] if root.name == "mergePullRequest" && root.arguments["input"]["expectedHeadOid"] == head)
    };
    let inputs = call.body.fields["variables"].as_object().into_iter().flatten().take(MAX_VARIABLES);
    let bound = inputs
        .filter_map(|(name, _)| json::insert(text, &format!("/variables/{name}/expectedHeadOid"), head));
    std::iter::once(text.to_owned()).chain(bound).find(is_bound)
}

/// Replaces the target for all files with those of the pull request, if it is merged now and GitHub lists them.
///
/// Returns the body to send then. It names the head from before the listing, so GitHub rejects it after a later push.
pub(super) async fn narrow(
    reader: Reader<'_>,
    found: &[Values],
    targets: &mut Vec<WriteTarget>,
) -> Result<Option<String>, Problem> {
    let (call, [values]) = (reader.call(), found) else { return Ok(None) };
    let repository = values.get("repository").or(call.facts.get(Fact::Repository).first());
    let Some((repository, number)) = repository.zip(values.get("number")) else { return Ok(None) };
    let contents = format!("{}/{}/contents", reach::root(call), repository.to_lowercase());
    let all_files = reach::scope(&contents, ("", true))?;

    // A pull request that merges later, into any branch, can have other files by then.
    let is_deferred = targets.iter().any(|it| it.scope.as_str().ends_with("/refs/heads/**"));
    let Some(position) = targets.iter().position(|it| it.scope == all_files).filter(|_| !is_deferred) else {
        return Ok(None);
    };

    let Some(body) = values.get("commit").and_then(|head| bound_to(call, head)) else { return Ok(None) };

    let Some(files) = list(reader, &format!("{repository}/pulls/{number}")).await? else { return Ok(None) };
    let exact = files.iter().map(|file| targets_of(file, &contents, &targets[position]));
    let Some(exact) = exact.collect::<Option<Vec<_>>>() else { return Ok(None) };
    targets.splice(position..=position, exact.concat());
    Ok(Some(body))
}
