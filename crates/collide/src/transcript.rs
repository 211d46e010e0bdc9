//! Requests and responses as shown in reports, without credentials.
use crate::wire::TargetResponse;
use ringfence_protocol::REPLAYED_HEADER;
use serde::Serialize;
use serde_json::Value;
use std::fmt;

/// Maximum number of body characters displayed.
const MAX_DISPLAY_CHARS: usize = 120;

/// A recorded request and its response.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RecordedExchange {
    /// The sender's name.
    pub who: &'static str,
    /// The HTTP method.
    pub method: String,
    /// The request path.
    pub path: String,
    /// The grant's fence, and its scope if that differs from the resource under test.
    pub grant: Option<String>,
    /// Whether the request carried an approval.
    pub approved: bool,
    /// A prefix of the `Idempotency-Key`.
    pub key: Option<String>,
    /// The version precondition, as sent.
    pub expects: Option<String>,
    /// The request body.
    pub body: Option<Value>,
    /// The response.
    pub answer: RecordedResponse,
    /// The number of consecutive identical exchanges.
    pub times: u32,
}

/// The recorded result of a request.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[non_exhaustive]
pub enum RecordedResponse {
    /// The service responded.
    Answered {
        /// The HTTP status.
        status: u16,
        /// The error code, if any.
        error: Option<String>,
        /// The `ETag`.
        etag: Option<String>,
        /// Whether the response was flagged as replayed.
        replayed: bool,
        /// Whether the scenario treated the response as lost.
        lost: bool,
    },
    /// The kit closed the connection immediately after sending.
    CutOff,
    /// No response was received.
    None {
        /// The transport error.
        reason: String,
    },
}

impl RecordedExchange {
    pub(crate) fn new(who: &'static str, method: &str, path: &str) -> Self {
        let (method, path) = (method.to_owned(), path.to_owned());
        let response = RecordedResponse::CutOff;
        Self {
            who,
            method,
            path,
            grant: None,
            approved: false,
            key: None,
            expects: None,
            body: None,
            answer: response,
            times: 1,
        }
    }
}

impl RecordedResponse {
    pub(crate) fn of(response: &TargetResponse, lost: bool) -> Self {
        Self::Answered {
            status: response.status,
            error: response.body["error"].as_str().map(str::to_owned),
            etag: response.header("etag").map(str::to_owned),
            replayed: response.header(REPLAYED_HEADER) == Some("true"),
            lost,
        }
    }
}

impl fmt::Display for RecordedExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} {}", self.who, self.method, self.path)?;
        if let Some(body) = &self.body {
            let text = body.to_string();
            let shown: String = text.chars().take(MAX_DISPLAY_CHARS).collect();
            write!(f, " {shown}{}", if shown.len() < text.len() { "…" } else { "" })?;
        }
        let under = self.grant.as_ref().map(|grant| format!("grant: {grant}"));
        let approval = self.approved.then(|| "with an approval".to_owned());
        let key = self.key.as_ref().map(|key| format!("key: {key}"));
        let notes: Vec<String> = [self.expects.clone(), under, approval, key].into_iter().flatten().collect();
        if !notes.is_empty() {
            write!(f, " [{}]", notes.join(", "))?;
        }
        write!(f, " -> {}", self.answer)?;
        if self.times > 1 { write!(f, " ({} times)", self.times) } else { Ok(()) }
    }
}

impl fmt::Display for RecordedResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered { status, error, etag, replayed, lost } => {
                write!(f, "{status}")?;
                error.iter().try_for_each(|error| write!(f, " {error}"))?;
                etag.iter().try_for_each(|etag| write!(f, " ETag: {etag}"))?;
                f.write_str(if *replayed { " (replayed)" } else { "" })?;
                f.write_str(if *lost { ", response lost in transit" } else { "" })
            }
            Self::CutOff => f.write_str("connection closed immediately after sending"),
            Self::None { reason } => write!(f, "no response: {reason}"),
        }
    }
}
