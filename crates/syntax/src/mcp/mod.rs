//! The messages of the Model Context Protocol (MCP), which is JSON-RPC 2.0.
//!
//! Arguments, results and tool definitions stay JSON text. Decoding them into a model of the protocol would drop the
//! members that the model lacks, reorder the others and round numbers.
pub mod body;
mod definition;
pub mod error;
pub mod headers;
pub mod lifecycle;
pub mod notifications;
mod object;

pub use definition::Definition;
pub use object::Object;

use ringfence_protocol::{ErrorCode, OperationId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use std::collections::BTreeMap;

pub const PARSE_ERROR: i64 = -32700;
pub const INVALID_REQUEST: i64 = -32600;
pub const METHOD_NOT_FOUND: i64 = -32601;
pub const INVALID_PARAMS: i64 = -32602;
pub const INTERNAL_ERROR: i64 = -32603;
pub const HEADER_MISMATCH: i64 = -32020;
pub const MISSING_CAPABILITY: i64 = -32021;
pub const UNSUPPORTED_VERSION: i64 = -32022;

pub const LIST_TOOLS: &str = "tools/list";
pub const CALL_TOOL: &str = "tools/call";
pub const CANCELLED: &str = "notifications/cancelled";
pub const PROGRESS: &str = "notifications/progress";

/// The start of the error for a tool that is not configured.
pub const NO_SUCH_TOOL: &str = "the gateway offers no tool";
/// The path at which a gateway lists its MCP upstreams.
pub const DIRECTORY_PATH: &str = "/_ringfence/mcp";
/// The default limit of one message from a server.
pub const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// The configured tools of each MCP upstream that a run can reach.
#[derive(Default, Serialize, Deserialize)]
pub struct Directory {
    pub upstreams: BTreeMap<String, Vec<String>>,
}

/// A request, a notification or a response.
#[derive(Deserialize)]
pub struct Message {
    pub id: Option<Box<RawValue>>,
    pub method: Option<String>,
    pub params: Option<Object>,
    pub result: Option<Box<RawValue>>,
    pub error: Option<Box<RawValue>>,
}

/// The content of a response, as JSON text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Result(String),
    Error(String),
}

impl Message {
    /// Returns the response for a sender if the text is not a message.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let rejected = |code, detail: &str| {
            let id = Object::parse(text).and_then(|it| it.get("id").map(str::to_owned));
            Reply::error(code, detail).to(id.as_deref().unwrap_or("null"))
        };
        if text.trim_ascii_start().starts_with(b"[") {
            return Err(rejected(INVALID_REQUEST, "batches are not supported; send one message at a time"));
        }
        let message: Self = serde_json::from_slice(text).map_err(|error| {
            let code = if error.is_data() { INVALID_REQUEST } else { PARSE_ERROR };
            rejected(code, &format!("the text is not a JSON-RPC message: {error}"))
        })?;
        if message.method.is_none() && message.result.is_none() && message.error.is_none() {
            return Err(rejected(INVALID_REQUEST, "the message needs a `method`, a `result` or an `error`"));
        }
        if message.method.is_some()
            && message.id.is_none()
            && Object::parse(text).is_some_and(|it| it.get("id").is_some())
            && !message.method.iter().any(|it| it.starts_with("notifications/"))
        {
            return Err(rejected(INVALID_REQUEST, "the `id` of a request must be a string or a number"));
        }
        Ok(message)
    }

    /// Returns the ID as JSON text.
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref().map(RawValue::get)
    }

    pub fn is(&self, method: &str) -> bool {
        self.method.as_deref() == Some(method)
    }

    pub fn param(&self, name: &str) -> Value {
        self.params.as_ref().map_or(Value::Null, |params| params.value(name))
    }

    /// Returns the ID of the request that this message cancels.
    pub fn canceled_id(&self) -> Option<&str> {
        self.params.as_ref().filter(|_| self.is(CANCELLED))?.get("requestId")
    }

    /// Returns the content if this is a response.
    pub fn reply(&self) -> Option<Reply> {
        let text = |raw: &RawValue| raw.get().to_owned();
        let error = self.error.as_deref().map(text).map(Reply::Error);
        error
            .or_else(|| self.result.as_deref().map(text).map(Reply::Result))
            .filter(|_| self.method.is_none())
    }
}

impl Reply {
    pub fn error(code: i64, message: &str) -> Self {
        Self::Error(json!({"code": code, "message": message}).to_string())
    }

    /// Returns a result in which ringfence itself addresses the model.
    ///
    /// It is an error without structured content, because a host checks any other against the tool's output schema.
    pub fn notice(code: ErrorCode, text: &str, operation: Option<OperationId>) -> Self {
        let mut meta = json!({"ringfence/error": code.as_str()});
        operation.into_iter().for_each(|id| meta["ringfence/operation"] = json!(id));
        let content = json!([{"type": "text", "text": format!("ringfence ({}): {text}", code.as_str())}]);
        Self::Result(json!({"content": content, "isError": true, "_meta": meta}).to_string())
    }

    /// Returns the code and the text if ringfence itself has rejected the call.
    pub fn as_notice(&self) -> Option<(ErrorCode, String)> {
        let parse = |text: &str| text.parse::<Value>().ok();
        match self {
            Self::Result(text) => {
                let result = text.contains("ringfence/error").then(|| parse(text))??;
                let (_, detail) = result["content"][0]["text"].as_str()?.split_once("): ")?;
                Some((
                    serde_json::from_value(result["_meta"]["ringfence/error"].clone()).ok()?,
                    detail.to_owned(),
                ))
            }
            Self::Error(text) => {
                let detail = parse(text)?["message"].as_str()?.to_owned();
                detail.starts_with(NO_SUCH_TOOL).then_some((ErrorCode::NotFound, detail))
            }
        }
    }

    /// Returns the code of an error.
    pub fn code(&self) -> Option<i64> {
        let Self::Error(text) = self else { return None };
        Object::parse(text)?.value("code").as_i64()
    }

    /// Returns the response to the request with this ID.
    pub fn to(&self, id: &str) -> String {
        let (member, content) = match self {
            Self::Result(content) => ("result", content),
            Self::Error(content) => ("error", content),
        };
        one_line(format!(r#"{{"jsonrpc":"2.0","id":{id},"{member}":{content}}}"#))
    }
}

/// Returns a request or, without an ID, a notification.
pub fn request(id: Option<&str>, method: &str, params: &Object) -> String {
    let id = id.map(|id| format!(r#""id":{id},"#)).unwrap_or_default();
    one_line(format!(r#"{{"jsonrpc":"2.0",{id}"method":{},"params":{params}}}"#, Value::from(method)))
}

/// In valid JSON, a line break can only be white space.
pub fn one_line(json: String) -> String {
    if json.contains(['\n', '\r']) { json.replace(['\n', '\r'], " ") } else { json }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_passes_with_its_order_numbers_and_unknown_members() {
        let result = r#"{"z":123456789012345678901234567890,"a":[{"type":"new","n":0.10}]}"#;
        let message = Message::parse(format!(r#"{{"id":7,"result":{result}}}"#).as_bytes()).unwrap();
        let expected = format!(r#"{{"jsonrpc":"2.0","id":"x","result":{result}}}"#);
        assert_eq!(message.reply().unwrap().to(r#""x""#), expected);
    }

    #[test]
    fn an_invalid_request_gets_an_error_with_its_id() {
        for (text, code, id) in [
            (r#"{"id":3,"method":"m","params":{"name":"a","name":"b"}}"#, INVALID_REQUEST, json!(3)),
            (r#"{"id":3}"#, INVALID_REQUEST, json!(3)),
            (r#"[3,"m",null,null,null]"#, INVALID_REQUEST, json!(null)),
            ("starting", PARSE_ERROR, json!(null)),
        ] {
            let response: Value = Message::parse(text.as_bytes()).err().unwrap().parse().unwrap();
            assert_eq!((&response["error"]["code"], &response["id"]), (&json!(code), &id), "{text}");
        }
    }
}
