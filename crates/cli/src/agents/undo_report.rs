//! The text of an undo's plan, which stays short enough to read, and ends with the objects that need a person.
use crate::shared::output::escape;
use ringfence_protocol::{
    RunId,
    api::{ObjectEffect, UndoItem, UndoVerdict},
};
use std::collections::BTreeMap;

/// A longer plan is summarized.
const MAX_LINES: usize = 200;
/// Number of planned or finished writes that a summary lists.
pub(super) const MAX_LISTED: usize = 20;
/// Number of objects that need a person that are listed for each verdict.
const MAX_OPEN: usize = 50;

const fn label(item: &UndoItem) -> &'static str {
    if item.is_held { "held back" } else { item.verdict.label() }
}

fn stays(item: &UndoItem) -> bool {
    matches!(item.verdict, UndoVerdict::Changed | UndoVerdict::Irreversible)
}

/// An object that is not as before, or will not be.
pub(super) struct Open {
    pub(super) label: &'static str,
    pub(super) item: UndoItem,
}

fn describe(label: &str, item: &UndoItem) -> Vec<String> {
    let reason = item.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let mut lines = vec![format!("{label} {}{reason}", item.resource)];
    lines.extend(item.lost.as_ref().map(|lost| format!("  not restored: {lost}")));
    lines.extend(item.command.as_ref().map(|command| format!("  instead, run: {command}")));
    lines
}

fn joined(lines: &[String]) -> String {
    Vec::from_iter(lines.iter().map(|line| escape(line))).join("\n")
}

/// Describes the objects that go back or already are.
pub(super) fn plan(items: &[UndoItem]) -> String {
    let mut listed: Vec<_> = items.iter().filter(|item| !stays(item)).collect();
    let heading = |item: &UndoItem| format!("{} {}", label(item), item.resource);
    let mut lines = Vec::new();

    if listed.len() == 1 || listed.iter().map(|item| 1 + item.diff.len()).sum::<usize>() <= MAX_LINES {
        for item in listed {
            lines.push(heading(item));
            lines.extend(item.diff.iter().map(|line| format!("  {line}")));
        }
        return joined(&lines);
    }

    let mut counts = BTreeMap::<_, usize>::new();
    items.iter().for_each(|item| *counts.entry(label(item)).or_default() += 1);
    let counts: Vec<_> = counts.iter().map(|(label, count)| format!("{label}: {count}")).collect();

    listed.sort_by_key(|item| !item.verdict.writes());
    lines.extend(listed.iter().take(MAX_LISTED).map(|item| heading(item)));
    lines.push(format!("The plan has {} objects ({}).", items.len(), counts.join(", ")));
    lines.push("To see each with its diff, narrow the plan with --scope, or use --output json.".to_owned());
    joined(&lines)
}

/// Returns the objects that the plan leaves to a person, in whole or in part.
pub(super) fn open_items(items: Vec<UndoItem>) -> Vec<Open> {
    let open = items.into_iter().filter(|item| stays(item) || item.lost.is_some());
    open.map(|item| Open { label: if stays(&item) { label(&item) } else { "incomplete" }, item }).collect()
}

/// Lists the objects that need a person. Those whose content may be lost come last, where a terminal still shows them.
pub(super) fn ending(open: &[Open], run: RunId) -> String {
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    for Open { label, item } in open {
        let is_lost = item.verdict == UndoVerdict::Irreversible
            && !item.is_held
            && item.effect != Some(ObjectEffect::Created);
        sections.entry((is_lost, *label)).or_default().push(item);
    }

    let mut lines = Vec::new();
    for ((is_lost, label), items) in sections {
        let limit = if is_lost { MAX_OPEN } else { MAX_LISTED };
        lines.extend(items.iter().take(limit).flat_map(|item| describe(label, item)));
        if items.len() > limit {
            lines.push(format!("{label}: {} more, which --output json lists", items.len() - limit));
        }
    }

    if let Some(Open { item, .. }) = open.iter().find(|it| it.item.has_copy) {
        lines.push(format!(
            "To print an earlier state, run: ringfence run undo {run} --print-copy {}",
            shlex::try_quote(item.resource.as_str()).unwrap_or_default()
        ));
    }
    if open.iter().any(|it| it.item.is_held) {
        lines.push(
            "To undo the objects that are held back too, check them and add --include-held.".to_owned(),
        );
    }
    joined(&lines)
}
