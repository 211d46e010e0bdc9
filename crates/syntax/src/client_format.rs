//! The gateway's errors for clients that print only their own error format.
use crate::{git, headers::set};
use axum::{body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, request::Parts};
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::{Value, json};

#[derive(Debug, Clone)]
pub enum ClientFormat {
    /// With the beginning of the request's body, once it is known.
    Git(Bytes),
    Github,
    Kubernetes,
    S3,
    Stripe,
    TerraformLock,
    Text,
}

impl ClientFormat {
    /// Returns the format of a preset's protocol, or else that of the client.
    pub fn of_request(preset: Option<&str>, head: &Parts) -> Option<Self> {
        let path = head.uri.path();
        Some(match preset {
            Some("s3") => Self::S3,
            Some("git") => Self::Git(Bytes::new()),
            // Clients decode no `Status` at these paths.
            Some("kubernetes") if path.ends_with("/version") || path.contains("/openapi/") => Self::Text,
            Some("kubernetes") => Self::Kubernetes,
            Some("terraform") if is_lock(&head.method, path) => Self::TerraformLock,
            Some("github") => Self::Github,
            Some("stripe") => Self::Stripe,
            Some(_) | None => return Self::of(&head.headers),
        })
    }

    pub fn note_body(&mut self, start: &Bytes) {
        if let Self::Git(body) = self {
            body.clone_from(start);
        }
    }

    /// Recognizes the clients that cannot show a problem document.
    fn of(request: &HeaderMap) -> Option<Self> {
        let text = |name: &str| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let authorization = text("authorization");
        if authorization.starts_with("AWS4-") && authorization.contains("/s3/aws4_request") {
            return Some(Self::S3);
        }
        if text("user-agent").starts_with("Stripe/v") {
            return Some(Self::Stripe);
        }
        if text("user-agent").starts_with("git/") {
            return Some(Self::Git(Bytes::new()));
        }
        // client-go appends this to the name of its program.
        text("user-agent").contains(") kubernetes/").then_some(Self::Kubernetes)
    }

    /// Replaces the body if the response is an error of the gateway.
    pub fn apply(self, response: &mut Response) {
        let Some(problem) = response.extensions_mut().remove::<Problem>() else { return };
        let Problem { error, detail, status, .. } = &problem;
        let (content_type, body) = match self {
            Self::Git(request) => {
                let reason = format!("{error}: {}", detail.replace(char::is_control, " "));
                if let Some(report) = git::rejection(&request, &reason) {
                    set(response.headers_mut(), "content-type", git::PUSH_RESULT);
                    (*response.status_mut(), *response.body_mut()) = (StatusCode::OK, report.into());
                    return;
                }
                ("text/plain; charset=utf-8", reason + "\n")
            }
            Self::Text => ("text/plain; charset=utf-8", format!("{error}: {detail}")),
            Self::Github => {
                ("application/json", json!({"message": format!("{error}: {detail}")}).to_string())
            }
            // The client retries other errors of the server by itself.
            Self::TerraformLock if *status >= 500 && *error != ErrorCode::WriteSetConflict => return,
            Self::TerraformLock => {
                *response.status_mut() = StatusCode::LOCKED;
                ("application/json", lock_info(&problem).to_string())
            }
            Self::Kubernetes => {
                let message = format!("{error}: {detail}");
                let mut body = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "code": status});
                // Without a reason that it knows, client-go takes this status for a conflict of versions, and retries.
                if *status == 409 {
                    body["reason"] = "Forbidden".into();
                }
                ("application/json", body.to_string())
            }
            Self::Stripe => {
                let body =
                    json!({"error": {"type": "invalid_request_error", "code": error, "message": detail}});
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

/// Whether a request asks for a lock, in the default spelling or in GitLab's.
pub fn is_lock(method: &Method, path: &str) -> bool {
    method == "LOCK" || (matches!(*method, Method::POST | Method::PUT) && path.ends_with("/lock"))
}

/// Describes a rejection as the lock that is in the way, which is the only error that clients print in full.
pub fn lock_info(problem: &Problem) -> Value {
    let conflict = problem.conflicts.iter().flatten().next();
    let lease = conflict.map(|conflict| conflict.lease).or(problem.lease);
    // With `-lock-timeout`, a client retries a lock that has an ID, which would ask the approver again.
    let code = if problem.error == ErrorCode::ApprovalDenied { "" } else { problem.error.as_str() };
    json!({
        "ID": lease.map_or_else(|| code.to_owned(), |lease| lease.to_string()),
        "Who": conflict.map(|conflict| conflict.run),
        "Created": conflict.map(|conflict| conflict.held_since),
        "Path": problem.resource,
        "Info": format!("{}: {}", problem.error, problem.detail),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn each_client_gets_the_detail_in_its_own_format() {
        for (name, value, expected) in [
            ("user-agent", "Stripe/v1 PythonBindings/12.0.0", r#"{"error":{"#),
            ("user-agent", "kubectl/v1.34.0 (linux/amd64) kubernetes/f28b4c9", r#""kind":"Status""#),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=a/20240101/eu/s3/aws4_request",
                "advice &lt;</Message>",
            ),
            ("user-agent", "git/2.47.3", "invalid_field: advice <\n"),
            ("user-agent", "curl/8.0", r#""detail":"advice <""#),
        ] {
            let mut request = HeaderMap::new();
            set(&mut request, name, value);
            let mut response = crate::response::problem(&Problem::invalid_field("field", "advice <"));
            ClientFormat::of(&request).into_iter().for_each(|format| format.apply(&mut response));
            let body =
                String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap();
            assert!(body.contains(expected) && body.contains("advice"), "{body}");
        }
    }
}
