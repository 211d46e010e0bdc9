//! Request authentication and route authorization.
//!
//! There are three kinds of credential: the operator token (configured per node, not replicated), role tokens
//! (`rft_…`, stored only as hashes) and signed run credentials. A [session](super::session) stands for one of the
//! first two. The tenant, principal and run are derived only from the credential. Whether a run or token is still
//! valid is checked against the replicated state, using log time and never `exp`.
//!
//! Rarely awaited futures are boxed to keep each request's future small.
use super::{credential_cache::VerifiedCredential, session};
use crate::http::{
    app::{App, ClusterIncarnation},
    response::ApiError,
    routes::{Access, Route},
};
use axum::http::{HeaderMap, header::AUTHORIZATION};
use ringfence_audit::sha256;
use ringfence_core::{Actor, Caller, Denial, Permission, Refusal, SessionHash, State};
use ringfence_protocol::{
    ErrorCode, Problem, RunId, Tenant, TokenId,
    claims::{RUN_TYPE, RunClaims},
};
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::time::timeout;

/// Maximum time to delay a denial while it is recorded in the audit journal.
const DENIAL_AUDIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Prefix of every role token secret.
pub const TOKEN_PREFIX: &str = "rft_";
/// Length of a role token: the prefix plus 32 bytes in base64url.
pub(crate) const TOKEN_LENGTH: usize = TOKEN_PREFIX.len() + 43;

/// The SHA-256 hash of a secret. The secret itself is never stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SecretHash([u8; 32]);

impl SecretHash {
    /// Hashes a secret.
    #[must_use]
    pub fn of(secret: &str) -> Self {
        Self(sha256(&[secret.as_bytes()]))
    }

    /// Returns the hash bytes.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl std::fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretHash(…)")
    }
}

/// The hash of the operator token.
#[derive(Debug)]
pub(crate) struct OperatorToken(SecretHash);

impl OperatorToken {
    pub(crate) const fn new(hash: SecretHash) -> Self {
        Self(hash)
    }

    /// Hashes a session secret together with the operator token, so that changing the token ends all sessions.
    pub(crate) fn session_hash(&self, secret: &str) -> SessionHash {
        sha256(&[&self.0.0, secret.as_bytes()])
    }

    /// Compares in constant time to prevent timing attacks.
    fn is(&self, other: &SecretHash) -> bool {
        self.0.0.ct_eq(&other.0).into()
    }
}

/// The authenticated actor and the cluster incarnation that authenticated it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Authentication {
    pub(crate) actor: Actor,
    pub(crate) cluster: ClusterIncarnation,
    /// The session or sign-in code, if the credential is one.
    pub(crate) session: Option<SessionHash>,
}

/// The parts of a request needed to authorize it.
#[derive(Clone, Copy)]
pub(crate) struct AuthRequest<'a> {
    pub(crate) id: &'a str,
    pub(crate) parameter: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) route: &'a Route,
}

/// An authorized caller and its tenant. The operator has no tenant.
#[derive(Debug)]
pub(crate) struct AuthorizedCaller {
    pub(crate) authentication: Authentication,
    pub(crate) tenant: Option<Tenant>,
}

/// Authenticates a request and checks its permission for the route. Returns `None` if the route needs no
/// authentication.
pub(crate) async fn authorize(
    app: &App,
    asked: AuthRequest<'_>,
) -> Result<Option<AuthorizedCaller>, ApiError> {
    let headers = asked.headers;
    match asked.route.access {
        Access::Open => Ok(None),
        Access::Metrics if !app.metrics_need_token => Ok(None),
        Access::Metrics => {
            // The operator token needs no replicated state, so metrics stay available during an outage.
            let bearer = bearer(headers)?;
            if app.operator.is(&SecretHash::of(bearer)) {
                return Ok(None);
            }
            check_permission(app, bearer, Permission::ReadMetrics, asked).await.map(Some)
        }
        Access::Permission(permission) => {
            check_permission(app, bearer(headers)?, permission, asked).await.map(Some)
        }
    }
}

async fn check_permission(
    app: &App,
    bearer: &str,
    permission: Permission,
    asked: AuthRequest<'_>,
) -> Result<AuthorizedCaller, ApiError> {
    let cluster = wait_for_incarnation(app).await?;
    // The operator token can have any form.
    let is_session = session::is_session(bearer) && !app.operator.is(&SecretHash::of(bearer));
    let session = is_session.then(|| app.operator.session_hash(bearer));
    let actor = match &session {
        Some(hash) => Box::pin(session::authenticate(app, hash, asked.route)).await?,
        None => actor(app, bearer, cluster).await?,
    };
    check_rate_limit(app, actor)?;
    let (caller, tenant) = caller(app, &actor, asked.route).await?;
    if permission.is_granted_to(caller) {
        return Ok(AuthorizedCaller { authentication: Authentication { actor, cluster, session }, tenant });
    }
    if asked.route.method != "GET" && !matches!(permission, Permission::Verify | Permission::Plan) {
        let (method, route) = (asked.route.method.to_owned(), asked.route.path.to_owned());
        let approval = asked.parameter.and_then(|id| id.parse().ok());
        let denial = Denial { actor, method, route, request_id: asked.id.to_owned(), approval };
        // Deny the request promptly even if the log is unavailable.
        Box::pin(timeout(
            DENIAL_AUDIT_TIMEOUT + app.consensus.round_trips(2),
            app.consensus.record_denial(denial),
        ))
        .await
        .ok();
    }
    let detail = ringfence_messages::text::of_detail(&permission.denial(caller));
    Err(ApiError::new(ErrorCode::Forbidden, detail))
}

/// Applies the rate limit to an authenticated actor.
fn check_rate_limit(app: &App, actor: Actor) -> Result<(), ApiError> {
    let taken = app.rate.as_ref().map_or(Ok(()), |rate| rate.check(actor));
    taken.map_err(|wait| {
        let mut problem = Problem::new(
            ErrorCode::RateLimited,
            "the credential exceeded this node's rate limit; retry after `retry_after_ms`",
        );
        let wait_ms = wait.as_nanos().div_ceil(1_000_000);
        problem.retry_after_ms = Some(u64::try_from(wait_ms).unwrap_or(u64::MAX));
        problem.into()
    })
}

/// Returns the cluster ID and incarnation, waiting once for a newly joined node to catch up.
async fn wait_for_incarnation(app: &App) -> Result<ClusterIncarnation, ApiError> {
    if let Some(incarnation) = app.cluster_incarnation() {
        return Ok(incarnation);
    }
    Box::pin(app.read_barrier()).await.map_err(|error| {
        app.consensus
            .bootstrap_hint()
            .map_or_else(|| error.into(), |hint| ApiError::new(ErrorCode::NoLeader, hint))
    })?;
    app.cluster_incarnation().ok_or_else(|| ApiError::refused(Refusal::NotReady))
}

pub(crate) async fn actor(
    app: &App,
    bearer: &str,
    incarnation: ClusterIncarnation,
) -> Result<Actor, ApiError> {
    let hash = SecretHash::of(bearer);
    if app.operator.is(&hash) {
        Ok(Actor::Operator)
    } else if bearer.starts_with(TOKEN_PREFIX) {
        token(app, bearer, &hash).await.map(Actor::Token)
    } else {
        let checked = run(app, bearer, &hash, incarnation);
        let has_ended = || checked.as_ref().is_ok_and(|checked| has_command_ended(app, checked));
        // A node left over from before a restore knows neither the new incarnation nor new keys. It has no quorum,
        // so it returns 503 here and the client tries another node. Any node may not yet know of a new command.
        if (checked.is_err() && bearer.split('.').count() == 3) || has_ended() {
            Box::pin(app.read_barrier()).await?;
            if has_ended() {
                // A gateway would take a 401 for the end of the run, and close its MCP sessions.
                let detail = "the command that got this run credential has ended; start the program with `ringfence exec`";
                return Err(ApiError::new(ErrorCode::Forbidden, detail));
            }
        }
        checked.map(|checked| Actor::Run(checked.run))
    }
}

/// Whether a shared run has passed on from the command of a credential, which may have left a process behind.
fn has_command_ended(app: &App, checked: &VerifiedCredential) -> bool {
    checked.command.is_some_and(|own| {
        app.consensus
            .read(|state, _| state.command_of(checked.run).is_some_and(|id| sha256(&[id.as_bytes()]) != own))
    })
}

/// Returns the run of a valid credential, even if its command has ended.
pub(crate) fn issued_run(app: &App, bearer: &str, incarnation: ClusterIncarnation) -> Option<RunId> {
    Some(run(app, bearer, &SecretHash::of(bearer), incarnation).ok()?.run)
}

/// Looks up a role token. Retries a miss after a linearizable read, because the token may just have been
/// created through another node.
async fn token(app: &App, bearer: &str, hash: &SecretHash) -> Result<TokenId, ApiError> {
    let find = || app.consensus.read(|state, _| state.token_by_hash(hash.bytes()));
    if bearer.len() != TOKEN_LENGTH {
        return Err(unknown());
    }
    if let Some(token) = find() {
        return Ok(token);
    }
    Box::pin(app.read_barrier()).await?;
    find().ok_or_else(unknown)
}

fn run(
    app: &App,
    bearer: &str,
    hash: &SecretHash,
    incarnation: ClusterIncarnation,
) -> Result<VerifiedCredential, ApiError> {
    let checked = match app.credentials.get(hash.bytes()) {
        Some(checked) => checked,
        None => {
            let checked = check_signature(app, bearer)?;
            app.credentials.insert(*hash.bytes(), checked);
            checked
        }
    };
    if checked.cluster == incarnation {
        Ok(checked)
    } else {
        let detail = "the run credential belongs to another cluster or predates a restore; create a new run";
        Err(ApiError::new(ErrorCode::Unauthenticated, detail))
    }
}

fn check_signature(app: &App, bearer: &str) -> Result<VerifiedCredential, ApiError> {
    let claims: RunClaims = app.keys.verify(RUN_TYPE, bearer).map_err(|_| unknown())?;
    let cluster = ClusterIncarnation { cluster: claims.iss, incarnation: claims.inc };
    let command = claims.command.map(|id| sha256(&[id.as_bytes()]));
    Ok(VerifiedCredential { run: claims.sub, cluster, command })
}

/// Returns the caller's kind and tenant from the local state. Retries after a linearizable read if the run or
/// token is unknown.
async fn caller(app: &App, actor: &Actor, route: &Route) -> Result<(Caller, Option<Tenant>), ApiError> {
    let subject_of =
        if route.accepts_finished_worker { State::subject_or_finished_worker } else { State::subject };
    let known = |state: &State, _| subject_of(state, actor).map(|subject| (subject.caller, subject.tenant));
    let judge = || app.consensus.read(known);
    match judge() {
        Err(Refusal::Unauthenticated) => {
            Box::pin(app.read_barrier()).await?;
            judge().map_err(ApiError::refused)
        }
        other => other.map_err(ApiError::refused),
    }
}

/// Extracts the token from `Authorization: Bearer …` (RFC 6750 §2.1), the only supported way to send a
/// credential.
fn bearer(headers: &HeaderMap) -> Result<&str, ApiError> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next().ok_or_else(missing)?;
    if values.next().is_some() {
        return Err(ApiError::new(
            ErrorCode::Unauthenticated,
            "the request has multiple Authorization headers; send only one",
        ));
    }
    let (scheme, token) = value.to_str().ok().and_then(|text| text.split_once(' ')).ok_or_else(missing)?;
    let token = token.trim_matches(' ');
    if !scheme.eq_ignore_ascii_case("bearer") || token.is_empty() {
        return Err(missing());
    }
    Ok(token)
}

fn missing() -> ApiError {
    ApiError::new(
        ErrorCode::Unauthenticated,
        "the request has no bearer token; send a credential as `Authorization: Bearer …`",
    )
}

fn unknown() -> ApiError {
    ApiError::new(
        ErrorCode::Unauthenticated,
        "unknown credential; check that it is complete and was issued for this cluster",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    fn headers(values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(AUTHORIZATION, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    #[test]
    fn bearer_scheme_is_case_insensitive() {
        for good in ["Bearer abc", "bearer abc", "BEARER  abc"] {
            assert_eq!(bearer(&headers(&[good])).unwrap(), "abc");
        }
    }

    #[test]
    fn anything_but_one_bearer_token_is_unauthenticated() {
        for bad in [&[][..], &["Basic abc"], &["Bearer"], &["Bearer "], &["abc"], &["Bearer a", "Bearer b"]] {
            assert_eq!(bearer(&headers(bad)).unwrap_err().code(), ErrorCode::Unauthenticated, "{bad:?}");
        }
    }

    #[test]
    fn operator_token_matches_by_hash_and_hashes_are_redacted() {
        let token = OperatorToken::new(SecretHash::of("secret"));
        assert!(token.is(&SecretHash::of("secret")));
        assert!(!token.is(&SecretHash::of("secret ")));
        assert_eq!(format!("{token:?}"), "OperatorToken(SecretHash(…))");
    }
}
