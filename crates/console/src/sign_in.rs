//! Sign-in with a token or a one-time code, and sign-out.
use crate::{
    Console,
    api::{self, Api, problem, problem_response},
};
use axum::{
    Json,
    extract::Request,
    response::{IntoResponse, Response},
};
use http::StatusCode;
use ringfence_protocol::{ErrorCode, api::CreateSession, json};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::timeout;

const MAX_BODY_BYTES: usize = 8 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignIn {
    token: String,
}

impl Console {
    pub(crate) fn session_request(&self) -> CreateSession {
        let mut request = CreateSession::default();
        request.ttl_ms = Some(self.session_ttl_ms);
        request
    }

    pub(crate) async fn sign_in(&self, request: Request, api: &Api) -> Response {
        let body =
            match timeout(BODY_TIMEOUT, axum::body::to_bytes(request.into_body(), MAX_BODY_BYTES)).await {
                Ok(Ok(body)) => body,
                Ok(Err(_)) => {
                    return problem(ErrorCode::BodyTooLarge, "the body is over 8 KiB; send only the token");
                }
                Err(_) => {
                    return problem(ErrorCode::Overloaded, "the request body did not arrive in time; retry");
                }
            };
        let token = match json::from_slice::<SignIn>(&body) {
            Ok(SignIn { token }) => token,
            Err(problem) => return problem_response(&problem),
        };
        match api::create_session(api, token.trim(), &self.session_request()).await {
            Ok((session, secret)) => {
                let mut response = Json(session).into_response();
                self.cookies.session.set(&mut response, &secret, self.session_ttl_ms);
                response
            }
            Err(response) => response,
        }
    }

    /// Clears the cookie even if the cluster cannot end the session, so that the browser is always signed out.
    pub(crate) async fn sign_out(&self, request: Request, api: &Api) -> Response {
        let mut response = StatusCode::NO_CONTENT.into_response();
        if let Some(secret) = api::session_secret(&self.cookies, &request) {
            let ended = api::end_session(api, &secret).await;
            if ended.status().is_server_error() {
                response = ended;
            }
        }
        self.cookies.session.clear(&mut response);
        response
    }
}
