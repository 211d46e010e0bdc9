//! The ways in which an MCP server fails. Agents read these, so none quotes the server's standard error.
use http::StatusCode;
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum McpError {
    #[error("failed to start `{0}`: {1}; check `mcp.command`, and the gateway's PATH")]
    Spawn(String, io::Error),
    #[error("the server {0}; the gateway's log has its output")]
    Ended(Ending),
    #[error(
        "the server printed something other than JSON-RPC, and no response; the gateway's log has its output"
    )]
    NotJson,
    #[error("the server sent something other than a JSON-RPC message")]
    Malformed,
    #[error("the server's response ended without a result")]
    Incomplete,
    #[error("the server's response broke off: {0}")]
    Stream(String),
    #[error("the server's response exceeds {0} bytes (`limits.response_bytes`)")]
    Oversize(usize),
    #[error("the server responded with HTTP status {0}{hint}: {1}", hint = hint(*.0))]
    Status(StatusCode, String),
    #[error("the server responded to `{0}` with the error {1}")]
    Rejected(&'static str, String),
    #[error("the server's result for `{0}` is invalid, or is of an unsupported protocol version")]
    Unsupported(&'static str),
    #[error("the server lists more than {0} tools")]
    TooManyTools(usize),
    #[error("the definition of the tool has changed; list the tools again")]
    Changed,
    #[error("the server has lost this run's session")]
    Lost,
    #[error("timed out after {0} ms; if the server needs longer to start, raise `mcp.start_timeout_ms`")]
    SlowStart(u128),
    /// The description of the failure of a start that was attempted a moment ago.
    #[error("{0}")]
    Recent(String),
}

const fn hint(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            " (a retry helps only once the operator has corrected `auth`, or `--token-file` for a draft)"
        }
        _ => "",
    }
}

/// The reason that a child process is gone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Ending {
    #[error("exited ({0})")]
    Exited(std::process::ExitStatus),
    #[error("closed its standard input or output")]
    Closed,
    #[error(
        "was stopped, because its output exceeded {0} bytes (`limits.response_bytes`) without a response"
    )]
    Flooded(usize),
    #[error("was stopped, because it kept printing something other than JSON-RPC")]
    Garbled,
    #[error("was stopped, because it did not respond or the gateway no longer needs it")]
    Stopped,
}
