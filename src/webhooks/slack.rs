//! The Slack format. Text from agents appears only in `plain_text` objects, in which Slack interprets no markup.
//!
//! A channel has more readers than a tenant has approvers, so a message has no command, diff or reason.
use super::message::EventData;
use crate::config::WebhookEvent;
use ringfence_process::text::escape;
use serde_json::{Value, json};

/// Maximum escaped size of a value, in bytes. Slack rejects a section of more than 3,000 characters.
const MAX_VALUE_BYTES: usize = 2700;

pub(super) fn render(event: WebhookEvent, data: &EventData) -> Value {
    let headline = match event {
        WebhookEvent::ApprovalPending => "An agent is waiting for approval",
        WebhookEvent::OperationUnknown => "An operation has an unknown outcome",
        WebhookEvent::BreakGlass => "An admin used break-glass",
        WebhookEvent::JobStuck => "A job needs a person",
        WebhookEvent::JobUnapplied => "A job has finished with work undone",
        WebhookEvent::Freeze => "A freeze has begun",
        WebhookEvent::Unfreeze => "A freeze was lifted",
    };
    let link = format!("<{}|Open in the ringfence console>", data.url);
    let resources = data.resources.iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(", ");
    let sections = [
        ("Tenant", text(data.tenant.as_ref())),
        ("Run", text(data.run_name.as_ref()).or_else(|| text(data.run.as_ref()))),
        ("Resource", Some(resources)),
        ("Action", text(data.action.as_ref())),
    ];
    let mut blocks = vec![json!({"type": "header", "text": {"type": "plain_text", "text": headline}})];
    for (label, value) in sections {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            let text = format!("{label}: {}", visible(&value));
            blocks.push(
                json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}}),
            );
        }
    }
    blocks.push(json!({"type": "section", "text": {"type": "mrkdwn", "text": link}}));
    json!({"text": format!("{headline}: {link}"), "blocks": blocks, "unfurl_links": false})
}

fn text(value: Option<&impl ToString>) -> Option<String> {
    value.map(ToString::to_string)
}

/// Escapes a value, and shortens it with a notice if it does not fit a section.
fn visible(value: &str) -> String {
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
            other => shown.push_str(&escape(other.encode_utf8(&mut [0; 4]))),
        }
    }
    shown
}
