//! Write set entries on the command line: `SCOPE[:MODE][=ACTIONS]`.
//!
//! `:` is also valid in an ID, so a misspelled mode would lease a different resource. It is rejected instead.
use super::values::explained;
use crate::shared::output;
use ringfence_protocol::{
    Action, Mode, Scope,
    api::{Actions, WriteSetEntry},
};
use std::collections::BTreeSet;

const MODES: [Mode; 3] = [Mode::Exclusive, Mode::Shared, Mode::Optimistic];
const MAX_NOTES: usize = 10;

/// Parses one entry. The default mode is `exclusive`.
pub(crate) fn entry(text: &str) -> Result<WriteSetEntry, String> {
    let (head, actions) = text.split_once('=').map_or((text, None), |(head, actions)| (head, Some(actions)));
    let (scope, mode) = split_mode(head);
    if mode.is_none() {
        reject_ambiguity(text, head, actions)?;
    }
    if scope.ends_with(':') {
        output::note(&format!("note: the scope is `{scope}`, including the final `:`"));
    }
    let actions = match actions {
        None => Actions::ANY,
        // Such a lease permits no write, so the rules for these actions would not apply to it.
        Some(_) if mode == Some(Mode::Shared) => {
            return Err("a `shared` scope is only read; remove the actions, or `:shared`".to_owned());
        }
        Some(list) => {
            let parse = |action: &str| {
                action.trim().parse::<Action>().map_err(|error| format!("action `{action}`: {error}"))
            };
            Actions::new(list.split(',').map(parse).collect::<Result<_, _>>()?)
                .ok_or("specify 1 to 32 actions, or `*` alone")?
        }
    };
    Ok(WriteSetEntry { scope: explained(scope)?, mode: mode.unwrap_or(Mode::Exclusive), actions })
}

fn split_mode(text: &str) -> (&str, Option<Mode>) {
    let split = text
        .rsplit_once(':')
        .and_then(|(scope, mode)| Some((scope, Some(mode.trim().to_ascii_lowercase().parse().ok()?))));
    split.unwrap_or((text, None))
}

fn reject_ambiguity(text: &str, head: &str, actions: Option<&str>) -> Result<(), String> {
    if let Some((scope, suffix)) = head.rsplit_once(':')
        && let Some(mode) = intended_mode(&suffix.to_ascii_lowercase())
    {
        return Err(format!(
            "`:{suffix}` is not a mode; write `{scope}:{mode}`, or `{head}:exclusive` if it is part of the name"
        ));
    }
    let Some((actions, mode)) = actions.map(split_mode) else { return Ok(()) };
    if let Ok(mode) = actions.to_ascii_lowercase().parse::<Mode>() {
        return Err(format!(
            "`=` starts the actions; write `{head}:{mode}` for the mode, or `{head}:exclusive={actions}` for an action"
        ));
    }
    if mode.is_some()
        || actions.starts_with(|first: char| first.is_ascii_digit())
        || actions.contains(['/', '='])
    {
        let name = split_mode(text).0;

        let id = Scope::from_name(name).map_err(|error| error.explain(name))?;
        let mode = mode.unwrap_or(Mode::Exclusive);
        return Err(format!(
            "`=` is ambiguous here; write `{id}:{mode}` if it is part of the name, or `{head}:{mode}={actions}` if `{actions}` is an action"
        ));
    }
    Ok(())
}

/// Returns the mode that a suffix abbreviates, misspells or names in another system's words.
fn intended_mode(suffix: &str) -> Option<Mode> {
    match suffix {
        "" | "ex" | "exc" | "write" | "rw" => Some(Mode::Exclusive),
        "read" | "readonly" | "read-only" | "ro" => Some(Mode::Shared),
        _ if !suffix.bytes().all(|byte| byte.is_ascii_alphabetic()) => None,
        _ => MODES.into_iter().find(|mode| {
            (suffix.len() >= 4 && mode.as_str().starts_with(suffix))
                || strsim::osa_distance(suffix, mode.as_str()) <= mode.as_str().len() / 4
        }),
    }
}

/// Prints a note if a mode was appended to a scope that does not take one.
pub(super) fn note_mode_suffix(text: &str) {
    if let (scope, Some(_)) = split_mode(text) {
        output::note(&format!(
            "note: `{text}` is read as one name, which is a different resource from `{scope}`"
        ));
    }
}

/// Prints a note for each plain resource that has another of the scopes below it.
pub(crate) fn note_parents<'a>(scopes: impl IntoIterator<Item = &'a Scope>) {
    let scopes: BTreeSet<&str> = scopes.into_iter().map(Scope::as_str).collect();
    scopes.iter().copied().for_each(note_mode_suffix);
    let with_child = |parent: &&'a str| {
        let prefix = format!("{parent}/");
        let child =
            *scopes.range(prefix.as_str()..).find(|child| child.strip_prefix(&prefix) != Some("**"))?;
        child.starts_with(&prefix).then(|| {
            format!("note: `{parent}` covers nothing below it, such as `{child}`; `{parent}/**` does")
        })
    };
    scopes.iter().filter_map(with_child).take(MAX_NOTES).for_each(|note| output::note(&note));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_a_scope_a_mode_and_actions() {
        let parsed = entry("release/prod-eu:optimistic=deploy,rollback").unwrap();
        assert_eq!(parsed.scope.as_str(), "release/prod-eu");
        assert_eq!(parsed.mode, Mode::Optimistic);
        assert_eq!(parsed.actions.list().unwrap().len(), 2);
        let plain = entry("image/sha256:abc").unwrap();
        assert_eq!((plain.scope.as_str(), plain.mode), ("image/sha256:abc", Mode::Exclusive));
        for bad in ["", "a//b", "a/b=", "a/b=x y"] {
            assert!(entry(bad).is_err(), "{bad}");
        }
    }
}
