//! The change that an approver sees: a diff of text or JSON, without secrets and within a limit.
use super::{Reader, digest, reader::is_missing};
use crate::{
    mask::Mask,
    request::{
        to_pointer,
        view::{UNSHOWN_BODY, shortened},
    },
    syntax::credentials::HIDDEN,
};
use bytes::Bytes;
use http::{HeaderMap, Method};
use ringfence_protocol::{
    Problem,
    credentials::contains_credential,
    gateway::{DETAILS, GatewayClaim, RequestView, WriteReach, WriteTarget},
};
use serde_json::{Value, json};
use similar::{
    DiffOp,
    algorithms::{Capture, Compact, Replace, myers},
    group_diff_ops,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// A larger object is not compared.
pub(crate) const MAX_OBJECT_BYTES: usize = 1 << 20;
const MAX_DIFF_BYTES: usize = 16 << 10;
const MAX_LINE_BYTES: usize = 500;
/// After this, the diff is still correct but no longer the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);
const CONTEXT_LINES: usize = 3;
pub(crate) const UNREADABLE: &str = "The gateway could not read the current object, so no diff is shown.";

/// The findings of a gateway for policy and for an approver.
#[derive(Default)]
pub(crate) struct Review {
    /// Replaces the targets that the request shows by itself.
    pub(crate) targets: Option<Vec<WriteTarget>>,
    /// Replaces the summary, which the requester can read too.
    pub(crate) summary: Option<String>,
    pub(crate) diff: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The digest of the state that the write would replace.
    pub(crate) state: Option<u64>,
    /// Whether the diff stands in for a body that is not text.
    pub(crate) shows_body: bool,
    /// Set if the targets state whether the write discards commits.
    pub(crate) commits: Option<ringfence_protocol::gateway::PushedCommits>,
    /// Explains to the requester why a rule may hold or deny the write, and how to avoid that.
    pub(crate) advice: Option<String>,
    /// The JSON body to send, which adds a condition without which the targets could become wrong.
    pub(crate) bound_body: Option<String>,
}

/// An object before or after a write.
pub(crate) enum Content {
    Missing,
    Bytes(Bytes),
    Unknown,
}

impl Content {
    pub(crate) fn of_request(reader: Reader<'_>) -> Self {
        let call = reader.call();
        let mut bytes = Vec::new();
        match call.method {
            Method::DELETE => Self::Missing,
            _ if call.body.length() > MAX_OBJECT_BYTES as u64 => Self::Unknown,
            _ => std::io::Read::read_to_end(&mut call.body.payload().reader(0), &mut bytes)
                .map_or(Self::Unknown, |_| Self::Bytes(bytes.into())),
        }
    }

    /// Also returns the response's `ETag`, which is empty if the object is missing.
    pub(crate) async fn read(
        reader: Reader<'_>,
        target: &str,
        headers: HeaderMap,
    ) -> Result<(Self, Option<String>), Problem> {
        let (response, bytes) = reader.download(target, headers, MAX_OBJECT_BYTES).await?;
        let content = match response.status {
            status if is_missing(status) => Self::Missing,
            status if status.is_success() => bytes.map_or(Self::Unknown, Self::Bytes),
            _ => Self::Unknown,
        };
        Ok((content, super::etag::tag_of(&response).map(str::to_owned)))
    }

    pub(crate) fn into_bytes(self) -> Option<Bytes> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Missing => Some(""),
            Self::Bytes(bytes) => str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')),
            Self::Unknown => None,
        }
    }

    pub(crate) fn json(&self) -> Option<Value> {
        if let Self::Missing = self {
            return Some(Value::Null);
        }
        ringfence_protocol::json::value_from_slice(self.text()?.as_bytes())
            .ok()
            .filter(|it| it.is_object() || it.is_array())
    }
}

/// Each value of a document by its path, and whether it is hidden.
type Leaves<'a> = BTreeMap<String, (&'a Value, bool)>;

/// The items of a list go by their names if each has its own, so that one new item does not shift the others.
fn collect<'a>(
    value: &'a Value,
    (path, pointer): (String, &mut Vec<String>),
    hides: &impl Fn(&[String]) -> bool,
    leaves: &mut Leaves<'a>,
) {
    let is_plain =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
    let item = |name: &str| {
        if is_plain(name) { format!("{path}[{name}]") } else { format!("{path}[{}]", json!(name)) }
    };
    let member = |name: &str| {
        if is_plain(name) { format!("{path}.{name}").trim_start_matches('.').to_owned() } else { item(name) }
    };
    let mut children: Vec<_> = value
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, child)| (member(name), name.clone(), child))
        .collect();
    if let Some(items) = value.as_array() {
        let name = |(index, item): (usize, &'a Value)| {
            item["name"]
                .as_str()
                .filter(|_| !hides(&[&pointer[..], &[index.to_string(), "name".into()]].concat()))
        };
        let names = items
            .iter()
            .enumerate()
            .map(name)
            .collect::<Option<Vec<_>>>()
            .filter(|all| BTreeSet::from_iter(all).len() == all.len());
        let label = |index: usize| {
            names.as_ref().map_or_else(|| item(&index.to_string()), |names| item(names[index]))
        };
        children
            .extend(items.iter().enumerate().map(|(index, child)| (label(index), index.to_string(), child)));
    }
    if children.is_empty() && !path.is_empty() {
        leaves.insert(path, (value, hides(pointer)));
    }
    for (path, name, child) in children {
        pointer.push(name);
        collect(child, (path, pointer), hides, leaves);
        pointer.pop();
    }
}

fn text_diff(mask: &Arc<Mask>, before: &str, after: &str) -> Vec<String> {
    let (before, after) = (mask.text(before), mask.text(after));
    // The library would also end a line at a carriage return.
    let [before, after] = [&before, &after].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());

    // `similar::TextDiff` would compile each of the library's algorithms, several times over.
    let mut diff = Compact::new(Replace::new(Capture::new()), &before, &after);
    let deadline = Some(std::time::Instant::now() + DIFF_TIMEOUT);
    let Ok(()) = myers::diff_deadline(&mut diff, &before, 0..before.len(), &after, 0..after.len(), deadline);

    let mut lines = Vec::new();
    for hunk in group_diff_ops(diff.into_inner().into_inner().into_ops(), CONTEXT_LINES) {
        lines.push(format!(
            "@@ -{} +{} @@",
            hunk_range(&hunk, DiffOp::old_range),
            hunk_range(&hunk, DiffOp::new_range)
        ));
        let changes = hunk.iter().flat_map(|operation| operation.iter_changes(&before, &after));
        lines.extend(
            changes.map(|change| format!("{}{}", change.tag(), change.value().trim_end_matches('\n'))),
        );
    }
    lines
}

/// Returns one side of a hunk's header in the unified format, which names an empty range by the line before it.
fn hunk_range(hunk: &[DiffOp], side: fn(&DiffOp) -> Range<usize>) -> String {
    let start = hunk.first().map_or(0, |first| side(first).start);
    match hunk.iter().map(|operation| side(operation).len()).sum::<usize>() {
        0 => format!("{start},0"),
        1 => format!("{}", start + 1),
        count => format!("{},{count}", start + 1),
    }
}

impl Review {
    pub(crate) fn warning(text: impl Into<String>) -> Self {
        Self { warnings: vec![text.into()], ..Self::default() }
    }

    pub(crate) fn of_text(reader: Reader<'_>, before: &str, after: &str) -> Self {
        let diff = text_diff(&reader.context.secrets.mask(), before, after);
        Self { state: Some(digest(before)), diff, ..Self::default() }.or_unchanged()
    }

    /// The state covers the fields that the write would overwrite. Of those that it leaves out, it covers only the
    /// names, because a server may keep changing their values. For a deletion, it covers everything.
    pub(crate) fn of_json(reader: Reader<'_>, before: &Value, after: &Value) -> Self {
        let (mask, hides) = (reader.context.secrets.mask(), reader.call().concealment());
        let is_credential = reader.call().credential_test();
        let [old, new] = [before, after].map(|value| {
            let hides = |path: &[String]| {
                let is_flag =
                    || value.pointer(&to_pointer(path)).is_some_and(|it| it.is_boolean() || it.is_null());
                hides(path) || (is_credential(value, path) && !is_flag())
            };
            let mut leaves = Leaves::new();
            collect(value, (String::new(), &mut Vec::new()), &hides, &mut leaves);
            leaves
        });
        let (mut diff, mut replaced) = (Vec::new(), Vec::new());
        for path in BTreeSet::from_iter(old.keys().chain(new.keys()))
            .into_iter()
            .filter(|path| old.get(*path) != new.get(*path))
        {
            let sides = [old.get(path), new.get(path)];
            replaced.extend(
                sides[0].map(|(value, _)| {
                    json!([path, (sides[1].is_some() || after.is_null()).then_some(value)])
                }),
            );
            let is_hidden = sides.iter().flatten().any(|(_, is_hidden)| *is_hidden);
            if let [Some(old), Some(new)] =
                sides.map(|side| side.map_or(Some(""), |(value, _)| value.as_str()))
                && !is_hidden
                && (old.contains('\n') || new.contains('\n'))
            {
                diff.extend(
                    text_diff(&mask, old, new)
                        .into_iter()
                        .map(|line| if line.starts_with("@@") { format!("{line} {path}") } else { line }),
                );
                continue;
            }
            let shown = |value: &Value| if is_hidden { HIDDEN.to_owned() } else { value.to_string() };
            diff.extend(
                ['-', '+']
                    .into_iter()
                    .zip(sides)
                    .filter_map(|(sign, side)| Some(format!("{sign}{path}: {}", shown(side?.0)))),
            );
        }
        Self { state: Some(digest(&json!(replaced).to_string())), diff, ..Self::default() }.or_unchanged()
    }

    /// Compares two whole objects, as JSON if both are that.
    pub(crate) fn of_content(reader: Reader<'_>, before: &Content, after: &Content) -> Self {
        // Equal values can be different texts, such as two numbers that round alike.
        let documents = before.json().zip(after.json()).filter(|(old, new)| old != new);
        let has_credential = |side: &Content| side.json().is_some_and(|it| contains_credential(&it));
        let shows_text = !(reader.call().restricts_view() || has_credential(before) || has_credential(after));
        match (documents, before.text().zip(after.text()).filter(|_| shows_text)) {
            (Some((old, new)), _) => Self::of_json(reader, &old, &new),
            (None, Some((old, new))) => Self::of_text(reader, old, new),
            _ if matches!(before, Content::Missing) => Self::default(),
            _ => Self {
                // This differs from the state of any diff that was shown earlier.
                state: Some(digest(before.text().unwrap_or("\0"))),
                ..Self::warning(
                    "No diff is shown, because one side is binary, confidential, unreadable or larger than 1 MiB.",
                )
            },
        }
    }

    /// Prefers a more exact digest of the object, unless the write would not change it.
    pub(crate) fn bound_to(self, state: Option<u64>) -> Self {
        Self { state: state.filter(|_| self.state != Some(WriteReach::UNCHANGED)).or(self.state), ..self }
    }

    fn or_unchanged(mut self) -> Self {
        if self.diff.is_empty() {
            self.diff.push("@@ no change".into());
            self.state = Some(WriteReach::UNCHANGED);
        }
        self
    }

    /// Adds the findings to the claim of the request.
    pub(crate) fn add_to(mut self, claim: &mut GatewayClaim, mask: &Arc<Mask>) {
        let (mut view, mut bytes) = (RequestView::of(Some(&claim.command)).unwrap_or_default(), 0);
        let mut is_shortened = false;
        for line in self.diff.iter().map(|line| mask.text(line)) {
            let short = shortened(&line, MAX_LINE_BYTES);
            bytes += json!(short).to_string().len();
            if bytes > MAX_DIFF_BYTES {
                break;
            }
            is_shortened |= short != line;
            view.diff.push(short);
        }
        let omitted = self.diff.len() - view.diff.len();
        self.warnings.extend(
            (omitted > 0)
                .then(|| format!("The diff was cut at 16 KiB, and {omitted} more lines are not shown.")),
        );
        self.warnings.extend(is_shortened.then(|| "Lines of the diff that end in … were cut.".to_owned()));
        if let Some(targets) = self.targets {
            claim.reach.targets = targets;
        }
        let unbounded = claim.reach.targets.iter().find(|target| target.is_unbounded);
        self.warnings.extend(unbounded.map(|target| {
            format!(
                "This can {} everything in {}.",
                if target.conditions.is_empty() { "change" } else { "delete" },
                target.scope
            )
        }));
        view.warnings.retain(|warning| !(self.shows_body && warning == UNSHOWN_BODY));
        view.warnings.splice(..0, self.warnings);
        if let Some(summary) = self.summary {
            view.summary = shortened(&summary, MAX_LINE_BYTES);
        }
        let mut command = claim.command.value();
        command[DETAILS]["view"] = json!(view);
        (claim.command, claim.reach.shown_state) = ((&command).into(), self.state);
    }
}

/// Returns the members of `current` that a partial update names, so that the others do not seem to be deleted.
pub(crate) fn named_by(current: &Value, update: &Value) -> Value {
    let (Some(current), Some(update)) = (current.as_object(), update.as_object()) else {
        return current.clone();
    };
    update.iter().filter_map(|(name, new)| Some((name.clone(), named_by(current.get(name)?, new)))).collect()
}
