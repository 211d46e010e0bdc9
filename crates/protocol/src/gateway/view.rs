//! The description of a gateway request for its approver.
use super::{DETAILS, OperationKind};
use crate::api::Json;
use alloc::{format, string::String, vec, vec::Vec};
use serde::{Deserialize, Serialize};

/// A request as an approver sees it. Values are text, so that no reader rounds a number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RequestView {
    /// The effect in one sentence.
    pub summary: String,
    /// The method and the upstream's URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The forwarded headers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<(String, String)>,
    /// The SSH host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The account on that host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The SSH command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_line: Option<String>,
    /// The name of the MCP tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool: Option<String>,
    /// The tool's description, which its server wrote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The size of the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_bytes: Option<u64>,
    /// Its content type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_type: Option<String>,
    /// The names and values in a JSON, form or multipart body.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<(String, String)>,
    /// Any other body, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The names of fields that are sent, but that the configuration hides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<String>,
    /// The entries of `show` that the body lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Sentences about content that is not shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The name of the requesting run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_name: Option<String>,
    /// The change, in the lines of a unified diff. Only approvers and auditors get it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<String>,
    /// An allowance that would cover this request and similar ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowance: Option<AllowanceOffer>,
}

/// The terms of an allowance, apart from its run and its count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowanceOffer {
    /// The scopes.
    pub scopes: Vec<crate::Scope>,
    /// The actions.
    pub actions: crate::api::Actions,
    /// The part of the count that this request takes.
    pub objects: u32,
}

/// Quotes a name unless it cannot be mistaken for the text around it.
fn quoted(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./[]".contains(&byte));
    if is_plain && !name.is_empty() { name.into() } else { format!("{}", serde_json::Value::from(name)) }
}

impl RequestView {
    /// Returns the view in a command, or `None` if it is not that of a gateway operation or is redacted.
    ///
    /// If no view was recorded, the result has the request line, the fields in `show` and a warning.
    #[must_use]
    pub fn of(command: Option<&Json>) -> Option<Self> {
        let mut command =
            command.filter(|command| OperationKind::of(Some(command)) == OperationKind::Gateway)?.value();
        let request = command[super::MARKER]["request"].as_str().map(String::from)?;
        let recorded = command.get_mut(DETAILS).and_then(|details| details.get_mut("view"));
        if let Some(view) = recorded.and_then(|view| serde_json::from_value(view.take()).ok()) {
            return Some(view);
        }
        let shown = command.as_object().into_iter().flatten().filter(|(name, _)| !name.starts_with('$'));
        Some(Self {
            summary: request.clone(),
            request: Some(request),
            fields: shown.map(|(name, value)| (format!("/{name}"), format!("{value}"))).collect(),
            warnings: vec!["The body was not recorded, and may have other fields.".into()],
            ..Self::default()
        })
    }

    /// Removes the diff from a command, because its earlier state was read with the gateway's credential.
    pub fn withhold_diff(command: &mut Json) {
        if command.as_str().contains("\"diff\":") {
            let mut value = command.value();
            let view = value.get_mut(DETAILS).and_then(|details| details.get_mut("view")?.as_object_mut());
            if view.and_then(|view| view.remove("diff")).is_some() {
                *command = (&value).into();
            }
        }
    }

    /// Returns everything but the summary as labels and values. Only the values contain an agent's text.
    #[must_use]
    pub fn rows(&self) -> Vec<(&'static str, String)> {
        let pairs = |label, pairs: &[(String, String)]| -> Vec<_> {
            pairs.iter().map(|(name, value)| (label, format!("{} = {value}", quoted(name)))).collect()
        };
        let names = |names: &[String]| {
            (!names.is_empty()).then(|| names.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", "))
        };
        let set = |(label, value): (&'static str, Option<String>)| Some((label, value?));
        let body_type = self.body_type.as_deref().unwrap_or("no content type");
        let mut rows: Vec<_> = self.warnings.iter().map(|warning| ("warning", warning.clone())).collect();
        rows.extend(set(("run", self.run_name.clone())));
        rows.extend(self.diff.iter().map(|line| ("diff", line.clone())));
        let facts = [
            ("missing fields", names(&self.missing)),
            ("hidden fields", names(&self.hidden)),
            ("request", self.request.clone()),
            ("host", self.host.clone()),
            ("account", self.account.clone()),
            ("command line", self.command_line.clone()),
            ("tool", self.tool.clone()),
            ("description", self.description.clone()),
        ];
        rows.extend(facts.into_iter().filter_map(set));
        rows.extend(pairs("header", &self.headers));
        rows.extend(set(("body", self.body_bytes.map(|bytes| format!("{bytes} bytes, {body_type}")))));
        rows.extend(pairs("field", &self.fields));
        rows.extend(set(("text", self.text.clone())));
        rows
    }
}
