//! The result of an MCP read tool, in the form in which a write is compared with it.
use super::digest;
use crate::{
    request::Call,
    syntax::mcp::{Object, Reply},
};
use ringfence_protocol::{
    credentials::contains_credential,
    gateway::{MAX_TOOL_CALL_BYTES, ToolResult},
};
use serde_json::json;
use tracing::debug;

/// Returns `None` if the cluster cannot keep the call.
pub(crate) fn of(call: &Call<'_>, reply: &Reply) -> Option<ToolResult> {
    let text = format!("{} {}", call.route.tool.as_ref()?, String::from_utf8_lossy(&call.body.bytes));
    if text.len() > MAX_TOOL_CALL_BYTES || contains_credential(&call.body.fields) {
        debug!("no write is compared with this read: its arguments are too long, or have a credential");
        return None;
    }

    // `_meta` describes the call, as a trace ID does, and not what it has read.
    let (Reply::Result(result) | Reply::Error(result)) = reply;
    let result = Object::parse(result)?;
    let mut content = json!(["content", "structuredContent", "message"].map(|name| result.value(name)));
    content.sort_all_objects();
    Some(ToolResult { call: text, digest: digest(&content.to_string()) })
}
