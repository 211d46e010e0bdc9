//! The description of a request that an approver reviews.
use super::{Call, body::Format, faithful::recorded_value, json, multipart, names};
use crate::syntax::credentials::{HIDDEN, is_secret_header, without_credentials};
use ringfence_protocol::{
    Problem,
    credentials::{contains_credential, is_credential_name},
    gateway::RequestView,
};
use serde_json::Value;

/// Maximum size of the text in a view, as JSON.
const MAX_BYTES: usize = 16 << 10;
/// Lengths to which values are shortened until the view fits. Short values stay whole, so padding cannot hide them.
const VALUE_LIMITS: [usize; 5] = [MAX_BYTES, MAX_BYTES * 3 / 4, 4096, 512, 96];
const MAX_FIELDS: usize = 1000;
const MAX_NAME_BYTES: usize = 256;
const MAX_DESCRIPTION_BYTES: usize = 4096;
const SUMMARY_FIELDS: usize = 4;
const SUMMARY_VALUE_BYTES: usize = 48;
const SUMMARY_COMMAND_BYTES: usize = 240;
/// The quotes, comma and share of brackets around a string.
const STRING_OVERHEAD: usize = 4;
pub(crate) const UNSHOWN_BODY: &str = "The body has content that is not shown, such as a binary upload.";
const SHORTENED: &str = "Text that ends in … was shortened to fit 16 KiB. The rest is sent too.";

fn json_bytes(character: char) -> usize {
    match character {
        '"' | '\\' | '\n' | '\r' | '\t' => 2,
        ..' ' => 6,
        _ => character.len_utf8(),
    }
}

/// Returns the longest prefix that takes at most `limit` bytes in JSON, and that number.
fn prefix(text: &str, limit: usize) -> (&str, usize) {
    let mut bytes = 0;
    for (at, character) in text.char_indices() {
        if bytes + json_bytes(character) > limit {
            return (&text[..at], bytes);
        }
        bytes += json_bytes(character);
    }
    (text, bytes)
}

pub(crate) fn shortened(text: &str, limit: usize) -> String {
    let (kept, _) = prefix(text, limit);
    if kept.len() == text.len() { text.to_owned() } else { format!("{kept}…") }
}

/// Whether a pointer selects a field or one of its parents.
fn selects(pointer: &[String], path: &[String], is_same: impl Fn(&str, &str) -> bool) -> bool {
    pointer.len() <= path.len() && pointer.iter().zip(path).all(|(own, name)| is_same(own, name))
}

fn is_credential(path: &[String]) -> bool {
    path.iter().any(|name| is_credential_name(name))
}

/// Returns the name of a credential that a field is the value of, as in `{"name": "DB_PASSWORD", "value": "…"}`.
fn entry_name<'a>(document: &'a Value, path: &[String]) -> Option<&'a str> {
    let (_, parent) = path.split_last().filter(|(last, _)| *last == "value")?;
    document.pointer(&names::to_pointer(parent))?["name"].as_str().filter(|name| is_credential_name(name))
}

/// Sorts the fields of a body into shown, hidden and missing.
struct Fields {
    /// Each pointer of `show`, and whether the body has it.
    show: Option<Vec<(Vec<String>, bool)>>,
    hide: Vec<Vec<String>>,
    view: RequestView,
    omitted: usize,
}

impl Fields {
    fn new(call: &Call<'_>) -> Self {
        let show = call.route.show.as_ref();
        let hide = call.route.hide.iter().map(String::as_str).chain(call.facts.hidden.iter().copied());
        Self {
            show: show.map(|show| show.iter().map(|pointer| (names::of_pointer(pointer), false)).collect()),
            hide: hide.map(|pointer| names::of_pointer(&names::fold(pointer))).collect(),
            view: RequestView::default(),
            omitted: 0,
        }
    }

    /// Adds a field that a pointer can reach by any of `paths`.
    fn add(&mut self, paths: &[&[String]], name: impl FnOnce() -> String, value: &str) {
        let mut is_shown = self.show.is_none();
        for (pointer, is_found) in self.show.iter_mut().flatten() {
            if paths.iter().any(|path| selects(pointer, path, |own, name| own == name)) {
                (*is_found, is_shown) = (true, true);
            }
        }
        if self.view.fields.len() + self.view.hidden.len() >= MAX_FIELDS {
            self.omitted += 1;
            return;
        }
        // A value such as that of `has_password` reveals nothing.
        let is_flag = matches!(value, "" | "\"\"" | "null" | "true" | "false");
        let is_hidden = paths.iter().any(|path| self.hides(path))
            || (!is_flag
                && !paths.iter().any(|path| self.lists(path))
                && paths.iter().any(|path| is_credential(path)));
        let whole = name();
        let name = shortened(&whole, MAX_NAME_BYTES);
        if name != whole && !self.view.warnings.iter().any(|warning| warning == SHORTENED) {
            self.view.warnings.push(SHORTENED.into());
        }
        if is_shown && !is_hidden {
            self.view.fields.push((name, value.to_owned()));
        } else {
            self.view.hidden.push(name);
        }
    }

    fn hides(&self, path: &[String]) -> bool {
        self.hide
            .iter()
            .any(|pointer| selects(pointer, path, |own, name| own == "*" || own == names::fold(name)))
    }

    /// Whether `show` names exactly this field, which declares that it is not a credential.
    fn lists(&self, path: &[String]) -> bool {
        self.show.iter().flatten().any(|(pointer, _)| pointer == path)
    }

    fn add_json(&mut self, text: &str) {
        let document = serde_json::from_str(text).unwrap_or_default();
        json::visit_leaves(text, &mut Vec::new(), &mut |path, value| {
            let named = [path, &Vec::from_iter(entry_name(&document, path).map(str::to_owned))].concat();
            self.add(&[path, &named], || names::to_pointer(path), value);
        });
    }

    fn add_form_field(&mut self, name: &str, value: &str) {
        self.add(&[&[name.to_owned()], &names::of_form_field(name)], || name.to_owned(), value);
    }

    fn add_body(&mut self, call: &Call<'_>) {
        let (body, restricts) = (&call.body, self.show.is_some() || !self.hide.is_empty());
        let mut is_complete = true;
        match (body.format, body.text()) {
            (_, Some("")) => {}
            (Format::Json, Some(text)) => self.add_json(text),
            // The type is often wrong, as with `curl -d`. The upstream may then read the body in another way.
            (_, Some(text)) if serde_json::from_str(text).is_ok_and(|it| contains_credential(&it)) => {
                self.add_json(text);
                is_complete = false;
            }
            (Format::Form, _) => {
                for (name, value) in form_urlencoded::parse(&body.bytes) {
                    is_complete &= !value.contains(char::REPLACEMENT_CHARACTER);
                    self.add_form_field(&name, &value);
                }
            }
            (_, text) => match multipart::parts(&body.content_type, &body.bytes) {
                Some(parts) => {
                    for part in parts {
                        is_complete &= part.is_shown;
                        self.add_form_field(&part.name, &part.value);
                    }
                }
                None => {
                    self.view.text = text.filter(|_| !restricts).map(str::to_owned);
                    is_complete = self.view.text.is_some();
                }
            },
        }
        if !is_complete {
            self.view.warnings.push(UNSHOWN_BODY.into());
        }
        let missing = self.show.iter().flatten().filter(|(_, is_found)| !is_found);
        self.view.missing = missing.map(|(pointer, _)| names::to_pointer(pointer)).collect();
    }
}

/// Returns the text that a client can make arbitrarily long.
fn values(view: &mut RequestView) -> impl Iterator<Item = &mut String> {
    let pairs = view.headers.iter_mut().chain(&mut view.fields).flat_map(|(name, value)| [name, value]);
    let single = [
        &mut view.request,
        &mut view.command_line,
        &mut view.description,
        &mut view.body_type,
        &mut view.text,
    ];
    pairs.chain(single.into_iter().flatten()).chain(&mut view.hidden)
}

/// Shortens the longest values, and then omits the last fields, until the view fits.
fn fit(view: &mut RequestView, mut omitted: usize) {
    let cost = |text: &str, limit| prefix(text, limit).1 + STRING_OVERHEAD;
    let mut size = |limit| values(view).map(|value| cost(value, limit)).sum::<usize>();
    let [.., shortest] = VALUE_LIMITS;
    let limit = VALUE_LIMITS.into_iter().find(|limit| size(*limit) <= MAX_BYTES).unwrap_or(shortest);
    let mut excess = size(limit).saturating_sub(MAX_BYTES);
    while excess > 0
        && let Some((name, value)) = view.hidden.pop().map(|name| (name, None)).or_else(|| {
            view.fields.pop().or_else(|| view.headers.pop()).map(|(name, value)| (name, Some(value)))
        })
    {
        excess = excess.saturating_sub(cost(&name, limit) + value.map_or(0, |value| cost(&value, limit)));
        omitted += 1;
    }
    let mut is_shortened = false;
    for value in values(view).filter(|value| prefix(value, limit).0.len() < value.len()) {
        (*value, is_shortened) = (shortened(value, limit), true);
    }
    if is_shortened && !view.warnings.iter().any(|warning| warning == SHORTENED) {
        view.warnings.push(SHORTENED.into());
    }
    if omitted > 0 {
        view.warnings
            .push(format!("{omitted} more fields are sent, but do not fit 16 KiB and are not shown."));
    }
}

/// Quotes text that could otherwise pass for part of the sentence around it.
fn word(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./[]@".contains(&byte));
    let text = shortened(text, SUMMARY_VALUE_BYTES);
    if is_plain && !text.is_empty() { text } else { Value::from(text).to_string() }
}

fn body_summary(view: &RequestView, format: Format, omitted: usize) -> String {
    let field = |(name, value): &(String, String)| {
        let value = match format {
            Format::Json => serde_json::from_str::<String>(value).unwrap_or_else(|_| value.clone()),
            Format::Form | Format::Opaque => value.clone(),
        };
        format!("{} {}", word(name.strip_prefix('/').unwrap_or(name)), word(&value))
    };
    let listed: Vec<_> = view.fields.iter().take(SUMMARY_FIELDS).map(field).collect();
    let more = view.fields.len() - listed.len() + view.hidden.len() + omitted;
    let plural = if more == 1 { "" } else { "s" };
    match (listed.join(", ").as_str(), more, view.body_bytes) {
        (_, _, None) => String::new(),
        ("", 0, Some(bytes)) => format!(" with a body of {bytes} bytes"),
        ("", _, _) => format!(" with {more} hidden field{plural}"),
        (listed, 0, _) => format!(" with {listed}"),
        (listed, _, _) => format!(" with {listed} and {more} more field{plural}"),
    }
}

impl Call<'_> {
    /// Returns the test of whether an approver may not see the field at a path.
    pub(crate) fn concealment(&self) -> impl Fn(&[String]) -> bool + use<> {
        let fields = Fields::new(self);
        move |path| {
            fields.hides(path)
                || fields.show.as_ref().is_some_and(|show| {
                    !show.iter().any(|(pointer, _)| selects(pointer, path, |own, name| own == name))
                })
        }
    }

    /// Returns the test of whether the field at a path of a document is a credential, which no diff shows.
    pub(crate) fn credential_test(&self) -> impl Fn(&Value, &[String]) -> bool + use<> {
        let fields = Fields::new(self);
        move |document, path| {
            !fields.lists(path) && (is_credential(path) || entry_name(document, path).is_some())
        }
    }

    /// Whether only some fields may be shown, and so no text, which has none.
    pub(crate) fn restricts_view(&self) -> bool {
        self.route.show.is_some() || !self.route.hide.is_empty() || !self.facts.hidden.is_empty()
    }

    pub(super) fn view(&self) -> Result<RequestView, Problem> {
        let mut fields = Fields::new(self);
        for (name, value) in &self.facts.shown {
            fields.add(&[], || name.clone(), value);
        }
        fields.add_body(self);
        let Fields { mut view, omitted, .. } = fields;
        let description = self.route.description.as_deref().map(|text| text.trim_end_matches('.'));
        if let Some((account, host)) = self.upstream.ssh_destination(self.route) {
            let line = self.command_line()?;
            let run = format!("`{}` as {account} on {}", shortened(&line, SUMMARY_COMMAND_BYTES), self.name);
            view.summary =
                description.map_or_else(|| format!("Run {run}"), |text| format!("{text}: run {run}"));
            (view.account, view.host, view.command_line) = (Some(account), Some(host), Some(line));
        } else if let Some(tool) = &self.route.tool {
            view.body_bytes = Some(self.body.length());
            view.summary = format!(
                "Call {tool} on {}{}",
                self.name,
                if view.fields.is_empty() && view.hidden.is_empty() {
                    String::new()
                } else {
                    body_summary(&view, Format::Json, omitted)
                }
            );
            let description = self.definition.as_ref().and_then(|it| it.description());
            // A long description must not crowd out the arguments.
            view.description = description.map(|text| shortened(text, MAX_DESCRIPTION_BYTES));
            (view.tool, view.body_bytes) = (Some(tool.clone()), None);
        } else {
            let target = without_credentials(&self.target);
            view.request = Some(format!("{} {}{target}", self.method, self.upstream.url));
            let text = |name: &http::HeaderName, value| {
                if is_secret_header(name.as_str()) {
                    return HIDDEN.to_owned();
                }
                String::from_utf8_lossy(recorded_value(name, value).as_bytes()).into_owned()
            };
            view.headers =
                self.headers.iter().map(|(name, value)| (name.to_string(), text(name, value))).collect();
            if self.body.length() > 0 {
                view.body_bytes = Some(self.body.length());
                view.body_type = Some(self.body.content_type.clone()).filter(|text| !text.is_empty());
            }
            let effect = format!("{} {}", self.action(), self.resource()?);
            let request = self.facts.summary.as_ref().map_or_else(
                || {
                    let target = shortened(&target, SUMMARY_COMMAND_BYTES);
                    let body = body_summary(&view, self.body.format, omitted);
                    format!("{} /{}{target}{body}", self.method, self.name)
                },
                |summary| shortened(summary, 2 * SUMMARY_COMMAND_BYTES),
            );
            view.summary = format!("{}: {request}", description.unwrap_or(&effect));
        }
        if let [first, more @ ..] = self.further_resources().1 {
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            view.summary += &format!(", reading {first}{more}");
        }
        fit(&mut view, omitted);
        Ok(view)
    }
}
