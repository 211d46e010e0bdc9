//! Authentication with a session or a one-time sign-in code.
use crate::{
    clock,
    http::{
        app::App,
        response::ApiError,
        routes::{Access, Route, SessionUse},
    },
};
use ringfence_core::{Actor, Caller, Permission, Refusal, SessionHash};
use ringfence_protocol::{
    ErrorCode,
    api::{SESSION_PREFIX, SIGN_IN_CODE_PREFIX},
};

/// Returns whether a credential has the form of a session secret or a sign-in code.
pub(super) fn is_session(bearer: &str) -> bool {
    bearer.starts_with(SESSION_PREFIX) || bearer.starts_with(SIGN_IN_CODE_PREFIX)
}

/// Returns the actor as which a session uses a route: its first that has the permission, or else its first.
pub(super) async fn authenticate(app: &App, hash: &SessionHash, route: &Route) -> Result<Actor, ApiError> {
    let find = || app.consensus.read(|state, _| state.session(hash, clock::wall()));
    // The session may just have been created or ended through another node. Reads check it again.
    if route.method != "GET" || find() == Err(Refusal::Unauthenticated) {
        app.read_barrier().await?;
    }
    let session = find().map_err(|refusal| ended(&refusal))?;
    match (session.is_code, route.sessions) {
        (true, SessionUse::SignInCode) | (false, SessionUse::Allowed) => {}
        (true, SessionUse::Allowed | SessionUse::Forbidden) => {
            let detail =
                "a sign-in code is not a credential; open its link, or send it to `POST /v1/sessions`";
            return Err(ApiError::new(ErrorCode::Forbidden, detail));
        }
        (false, SessionUse::SignInCode | SessionUse::Forbidden) => {
            return Err(ApiError::new(ErrorCode::Forbidden, "a session cannot use this route; use a token"));
        }
    }
    let permission =
        if let Access::Permission(permission) = route.access { permission } else { Permission::SignIn };
    let permitted = session.view.roles.iter().position(|role| permission.is_granted_to(Caller::Role(*role)));
    Ok(session.actors[permitted.unwrap_or(0)])
}

/// Explains why a session is not valid.
pub(crate) fn ended(refusal: &Refusal) -> ApiError {
    let (code, problem) = if *refusal == Refusal::CredentialExpired {
        (ErrorCode::CredentialExpired, "the session or sign-in link has expired")
    } else if *refusal == Refusal::CredentialRevoked {
        (ErrorCode::CredentialRevoked, "the token of this session was revoked")
    } else {
        (ErrorCode::Unauthenticated, "the session has ended, or the sign-in link was already used")
    };
    ApiError::new(code, format!("{problem}; sign in again"))
}
