//! Error responses to requests that cannot be parsed.
//!
//! `rmcp` drops such a request, and the host would wait forever. It is replaced by a call of a private method, so
//! that the session remains the only writer of responses.
use rmcp::model::{CustomRequest, ErrorCode, ErrorData, RequestId};
use serde_json::{Value, json};
use std::io;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};

const METHOD: &str = "ringfence/unparsable";

/// Other members are skipped without checking their depth or their surrogate pairs.
#[derive(serde::Deserialize)]
struct Envelope {
    id: RequestId,
}

/// Copies messages until the input ends.
pub(crate) async fn forward(
    input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut lines = BufReader::new(input).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        let mut line = replacement(&line).unwrap_or(line);
        line.push(b'\n');
        output.write_all(&line).await?;
    }
    Ok(())
}

fn replacement(line: &[u8]) -> Option<Vec<u8>> {
    serde_json::from_slice::<Value>(line).err()?;
    let Envelope { id } = serde_json::from_slice(line).ok()?;
    let detail = ringfence_protocol::json::value_from_slice(line).err()?.detail;
    Some(
        json!({"jsonrpc": "2.0", "id": id, "method": METHOD, "params": {"detail": detail}})
            .to_string()
            .into(),
    )
}

/// Returns the error for a method that MCP does not define.
pub(crate) fn rejection(request: CustomRequest) -> ErrorData {
    match request.params.as_ref().and_then(|params| params["detail"].as_str()) {
        Some(detail) if request.method == METHOD => ErrorData::parse_error(detail.to_owned(), None),
        _ => ErrorData::new(ErrorCode::METHOD_NOT_FOUND, request.method, None),
    }
}
