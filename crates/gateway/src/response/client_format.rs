//! The gateway's errors for clients that print only their own error format.
use super::set;
use axum::{body::Body, response::Response};
use http::HeaderMap;
use ringfence_protocol::Problem;
use serde_json::json;

#[derive(Debug, Clone, Copy)]
pub(crate) enum ClientFormat {
    Kubernetes,
    S3,
}

impl ClientFormat {
    /// Recognizes the clients that cannot show a problem document.
    pub(crate) fn of(request: &HeaderMap) -> Option<Self> {
        let text = |name: &str| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let authorization = text("authorization");
        if authorization.starts_with("AWS4-") && authorization.contains("/s3/aws4_request") {
            return Some(Self::S3);
        }
        // client-go appends this to the name of its program.
        text("user-agent").contains(") kubernetes/").then_some(Self::Kubernetes)
    }

    /// Replaces the body if the response is an error of the gateway.
    pub(crate) fn apply(self, response: &mut Response) {
        let Some(Problem { error, detail, status, .. }) = response.extensions_mut().remove() else { return };
        let (content_type, body) = match self {
            Self::Kubernetes => {
                let message = format!("{error}: {detail}");
                let body = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "code": status});
                ("application/json", body.to_string())
            }
            Self::S3 => {
                let message = detail
                    .replace(char::is_control, " ")
                    .replace('&', "&amp;")
                    .replace('<', "&lt;")
                    .replace('>', "&gt;");
                (
                    "application/xml",
                    format!("<Error><Code>{error}</Code><Message>{message}</Message></Error>"),
                )
            }
        };
        set(response.headers_mut(), "content-type", content_type);
        *response.body_mut() = Body::from(body);
    }
}
