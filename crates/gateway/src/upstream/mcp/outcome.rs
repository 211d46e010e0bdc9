//! What the response of a server proves about a write, and the form in which it is stored. Nothing here does I/O.
use super::error::McpError;
use crate::{
    config::Statuses,
    mask::Mask,
    response::Buffered,
    syntax::{
        headers::set,
        mcp::{self, Object, Reply},
    },
    upstream::{Sent, UpstreamError, error::SendError, http::classify},
};
use http::{HeaderMap, StatusCode};
use ringfence_protocol::gateway::AttemptOutcome::{self, Failed, Succeeded, Unknown};
use std::sync::Arc;

/// Names the member of the server's response that a stored body is. Without it, the body explains a failure.
const MEMBER_HEADER: &str = "mcp-member";
/// Flags a result that the configuration declares to have had no effect.
const REFUSAL_HEADER: &str = "mcp-refusal";
/// The errors with which a server rejects a request before it runs a tool.
const NOT_RUN: [i64; 7] = [
    mcp::PARSE_ERROR,
    mcp::INVALID_REQUEST,
    mcp::METHOD_NOT_FOUND,
    mcp::INVALID_PARAMS,
    mcp::HEADER_MISMATCH,
    mcp::MISSING_CAPABILITY,
    mcp::UNSUPPORTED_VERSION,
];

/// Whether a result is the last for its call, rather than a task or a request for input.
pub(crate) fn is_complete(result: &Object) -> bool {
    result.get("resultType").is_none() || result.value("resultType") == "complete"
}

fn outcome_of(reply: &Reply) -> AttemptOutcome {
    match reply {
        Reply::Result(text) => match Object::parse(text).filter(is_complete) {
            Some(result) if result.value("isError") != true => Succeeded,
            Some(_) => Failed,
            None => Unknown,
        },
        Reply::Error(text) => {
            let code = Object::parse(text).and_then(|error| error.value("code").as_i64());
            if code.is_some_and(|code| NOT_RUN.contains(&code)) { Failed } else { Unknown }
        }
    }
}

fn is_refusal(reply: &Reply, refusals: &[String]) -> bool {
    let Reply::Result(text) = reply else { return false };
    let error = Object::parse(text).filter(|result| is_complete(result) && result.value("isError") == true);
    let content = error.and_then(|error| error.objects("content")).unwrap_or_default();
    content.iter().any(|part| {
        part.value("text").as_str().is_some_and(|text| refusals.iter().any(|known| text.contains(known)))
    })
}

pub(super) fn of_reply(reply: &Reply, refusals: &[String], mask: &Arc<Mask>) -> Sent {
    let is_refused = !refusals.is_empty() && is_refusal(reply, refusals);
    let outcome = outcome_of(reply);
    let status = match outcome {
        Succeeded => StatusCode::OK,
        Failed => StatusCode::UNPROCESSABLE_ENTITY,
        Unknown | AttemptOutcome::NoEffect => StatusCode::BAD_GATEWAY,
    };
    let (member, text) = match reply {
        Reply::Result(text) => ("result", text),
        Reply::Error(text) => ("error", text),
    };
    let mut headers = HeaderMap::new();
    set(&mut headers, "content-type", "application/json");
    set(&mut headers, MEMBER_HEADER, member);
    if is_refused {
        set(&mut headers, REFUSAL_HEADER, "true");
    }
    Sent { outcome, response: Some(Buffered::new(status, headers, mask.json(text).map(String::into_bytes))) }
}

/// `cause` is the masked description of the error.
pub(super) fn of_error(error: &SendError, cause: String) -> Sent {
    let outcome = if let UpstreamError::Mcp(McpError::Status(status, _)) = error.cause() {
        classify(&Statuses::default(), false, &Buffered::new(*status, HeaderMap::new(), None))
    } else {
        error.outcome()
    };
    Sent {
        outcome,
        response: Some(Buffered::new(StatusCode::BAD_GATEWAY, HeaderMap::new(), Some(cause.into_bytes()))),
    }
}

/// Whether a response that [`of_reply`] made is the result of a tool that has run, and has not refused the call.
pub(crate) fn is_result(headers: &HeaderMap) -> bool {
    headers.get(MEMBER_HEADER).is_some_and(|member| member == "result")
        && !headers.contains_key(REFUSAL_HEADER)
}

/// Returns the server's response from the headers and the body that [`of_reply`] made.
pub(crate) fn stored_reply(headers: &HeaderMap, body: &str) -> Option<Reply> {
    let is_result = headers.get(MEMBER_HEADER)? == "result";
    Some(if is_result { Reply::Result(body.to_owned()) } else { Reply::Error(body.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_with_a_declared_text_is_a_refusal() {
        let refusals = ["not a \"SKU\"".to_owned()];
        for (text, expected) in [
            (r#"{"isError":true,"content":[{"type":"text","text":"7 is not a \"SKU\"."}]}"#, true),
            (r#"{"isError":true,"content":[{"type":"text","text":"The database is down."}]}"#, false),
            (r#"{"content":[{"type":"text","text":"Saved, although 7 is not a \"SKU\"."}]}"#, false),
            (r#"{"isError":true}"#, false),
        ] {
            assert_eq!(is_refusal(&Reply::Result(text.to_owned()), &refusals), expected, "{text}");
        }
    }

    #[test]
    fn only_a_complete_result_or_a_rejection_settles_a_write() {
        let result = |text: &str| Reply::Result(text.to_owned());
        for (reply, expected) in [
            (result(r#"{"content":[]}"#), Succeeded),
            (result(r#"{"isError":false,"resultType":"complete"}"#), Succeeded),
            (result(r#"{"isError":true}"#), Failed),
            (result(r#"{"resultType":"input_required"}"#), Unknown),
            (result("7"), Unknown),
            (Reply::error(mcp::INVALID_PARAMS, ""), Failed),
            (Reply::error(mcp::INTERNAL_ERROR, ""), Unknown),
            (Reply::error(-32000, ""), Unknown),
        ] {
            assert_eq!(outcome_of(&reply), expected, "{reply:?}");
        }
    }
}
