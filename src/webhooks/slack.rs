//! The Slack format. Text from agents appears only in `plain_text` objects, in which Slack interprets no markup.
use super::message::EventData;
use crate::config::WebhookEvent;
use ringfence_process::text::escape;
use ringfence_protocol::gateway::RequestView;
use serde_json::{Value, json};

/// Maximum escaped size of a value, in bytes. Slack rejects a section of more than 3,000 characters.
const MAX_VALUE_BYTES: usize = 2700;

const DIFF: &str = "Diff";

pub(super) fn render(event: WebhookEvent, data: &EventData) -> Value {
    let headline = match event {
        WebhookEvent::ApprovalPending => "An agent is waiting for approval",
        WebhookEvent::OperationUnknown => "An operation has an unknown outcome",
        WebhookEvent::BreakGlass => "An admin used break-glass",
        WebhookEvent::JobStuck => "A job needs a person",
        WebhookEvent::JobUnapplied => "A job has finished with work undone",
        WebhookEvent::Freeze => "Gateway calls are frozen",
        WebhookEvent::Unfreeze => "Gateway calls are no longer frozen",
    };
    let link = format!("<{}|Open in the ringfence console>", data.url);
    let resources = data.resources.iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(", ");
    let view = RequestView::of(data.command.as_ref());
    let title = [("Change", data.title.clone())];
    let effect = view.as_ref().map(|view| ("Effect", Some(view.summary.clone())));
    let context = [
        ("Tenant", text(data.tenant.as_ref())),
        ("Run", text(data.run_name.as_ref()).or_else(|| text(data.run.as_ref()))),
        ("Principal", text(data.principal.as_ref())),
        ("Resource", Some(resources)),
        ("Action", text(data.action.as_ref())),
        ("Reason", data.reason.clone()),
    ];
    let command = view.as_ref().map_or_else(
        || {
            vec![
                ("Effect", data.effect.clone()),
                ("Command", data.command.as_ref().map(|command| command.as_str().to_owned())),
            ]
        },
        request_sections,
    );
    let last = [
        ("Steps", serde_json::to_string(&data.steps).ok().filter(|_| !data.steps.is_empty())),
        ("Decide by", text(data.expires_at.as_ref())),
    ];
    let mut blocks = vec![json!({"type": "header", "text": {"type": "plain_text", "text": headline}})];
    for (label, value) in title.into_iter().chain(effect).chain(context).chain(command).chain(last) {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            let text = format!("{label}: {}", visible(&value, label == DIFF));
            blocks.push(
                json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}}),
            );
        }
    }
    blocks.push(json!({"type": "section", "text": {"type": "mrkdwn", "text": link}}));
    json!({"text": format!("{headline}: {link}"), "blocks": blocks, "unfurl_links": false})
}

/// Joins the rows of one kind, because Slack accepts at most 50 blocks.
fn request_sections(view: &RequestView) -> Vec<(&'static str, Option<String>)> {
    const LABELS: [(&str, &str); 14] = [
        ("warning", "Warning"),
        ("diff", DIFF),
        ("missing fields", "Missing fields"),
        ("hidden fields", "Hidden fields"),
        ("request", "Request"),
        ("host", "Host"),
        ("account", "Account"),
        ("command line", "Command line"),
        ("tool", "Tool"),
        ("description", "Description from the server"),
        ("header", "Headers"),
        ("body", "Body"),
        ("field", "Fields"),
        ("text", "Text"),
    ];
    let rows = view.rows();
    let section = |(kind, label)| {
        let values: Vec<_> =
            rows.iter().filter(|(own, _)| *own == kind).map(|(_, value)| value.as_str()).collect();
        (
            label,
            Some(if label == DIFF {
                values.iter().flat_map(|line| ["\n".to_owned(), escape(line)]).collect()
            } else {
                values.join(" • ")
            }),
        )
    };
    LABELS.map(section).into()
}

fn text(value: Option<&impl ToString>) -> Option<String> {
    value.map(ToString::to_string)
}

/// Escapes a value, and shortens it with a notice if it does not fit a section.
fn visible(value: &str, is_escaped: bool) -> String {
    let mut shown = String::new();
    for (at, character) in value.char_indices() {
        if shown.len() >= MAX_VALUE_BYTES {
            let omitted = value[at..].chars().count();
            return format!(
                "{shown}… [shortened: {omitted} more characters are not shown; read all of it in the console]"
            );
        }
        match character {
            '&' => shown.push_str("&amp;"),
            '<' => shown.push_str("&lt;"),
            '>' => shown.push_str("&gt;"),
            other if is_escaped => shown.push(other),
            other => shown.push_str(&escape(other.encode_utf8(&mut [0; 4]))),
        }
    }
    shown
}
