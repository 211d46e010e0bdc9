//! The starter rules for a repository's main branch, and the usual mistakes in rules on refs.
use crate::syntax::git::repository_names;

pub(crate) const ONE_SEGMENT: &str = "`*` is one segment, so write `*/*` for every `OWNER/NAME`";

/// Leads a policy with rules for the repositories of a server that has `repository`. They also apply to deeper ones.
pub(super) fn protect_main(policy: &str, upstream: &str, repository: Option<&str>) -> String {
    let depth = repository
        .map_or(2, |path| repository_names(path).0.split('/').filter(|it| !it.is_empty()).count().min(2));
    let refs = format!("{upstream}/{}refs", "*/".repeat(depth));

    let rules = ["main", "master"]
        .map(|name| format!("  - {{scope: \"{refs}/heads/{name}\", when: [force, delete], deny: true}}\n"));
    let start = format!("rules:\n  # No agent may rewrite or delete the main branch.\n{}", rules.concat());
    policy.replace(&format!("{upstream}/*/*/refs"), &refs).replacen("rules:\n", &start, 1)
}

/// Whether a path is that of an owner, or of a group of refs.
pub(crate) fn holds_refs(path: &[&str]) -> bool {
    matches!(path, [.., "refs"] | [.., "refs", "heads" | "tags"] | [_])
}

pub(super) fn is_container(path: &[&str]) -> bool {
    // Such a path gets the advice for a misspelled branch instead.
    let is_branch = matches!(path, [_, _, "main" | "master"]);
    holds_refs(path) || !(path.contains(&"refs") || is_branch)
}

pub(super) fn misspelling(path: &[&str]) -> Option<&'static str> {
    let repository = path.split(|part| *part == "refs").next()?;
    misspelled_repository(repository).or_else(|| match path {
        ["*", "refs", ..] => Some(ONE_SEGMENT),
        // A server can have repositories without an owner.
        [_, "refs", "heads" | "tags", ..] => None,
        _ => misspelled_branch(path),
    })
}

pub(crate) fn misspelled_repository(repository: &[&str]) -> Option<&'static str> {
    if repository.concat().contains(char::is_uppercase) {
        return Some("the name of a repository is in lowercase here, whatever its real spelling");
    }
    let has_suffix = repository.iter().any(|part| part.ends_with(".git"));
    has_suffix.then_some("the name of a repository has no `.git` here; remove it")
}

pub(crate) fn misspelled_branch(path: &[&str]) -> Option<&'static str> {
    match path {
        [_, _, "branches" | "heads" | "main" | "master", ..]
        | [_, _, "git", "refs", ..]
        | [.., "refs", "main" | "master"]
        | [.., "refs", "head", _] => Some("a branch is `refs/heads/NAME`"),
        _ => None,
    }
}
