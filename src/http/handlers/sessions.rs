//! Handlers for `/v1/sessions`: short-lived credentials for people.
use crate::{
    clock,
    http::{
        extract::{body::OptionalJson, call::Call},
        middleware::auth,
        response::{ApiError, ApiResponse, NoContent},
    },
    ids,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ringfence_core::{Actor, NewSession, RequestKind, SessionHash, SessionRequest, person_token_hash};
use ringfence_protocol::{
    ErrorCode, Problem, Role, TokenId,
    api::{CreateSession, Person, SESSION_PREFIX, SIGN_IN_CODE_PREFIX, Session},
};

/// Default lifetime of a session: 12 hours.
const DEFAULT_TTL_MS: u64 = 43_200_000;

/// Create a session or a one-time sign-in code.
///
/// A session has the roles of its tokens, but only on the routes that the console uses. It ends when it expires
/// or is deleted, when one of its tokens is revoked, when the operator token changes, and on a restore.
#[utoipa::path(post, path = "/v1/sessions", operation_id = "create_session", tag = "tokens",
    request_body = Option<CreateSession>,
    responses((status = 201, body = Session, description = "The session or code, with its secret.")))]
pub(crate) async fn create(
    call: Call,
    OptionalJson(body): OptionalJson<CreateSession>,
) -> Result<ApiResponse<Session>, ApiError> {
    let prefix = if body.link { SIGN_IN_CODE_PREFIX } else { SESSION_PREFIX };
    let secret = format!("{prefix}{}", URL_SAFE_NO_PAD.encode(ids::secret_bytes()));
    let hash = call.app.operator.session_hash(&secret);
    let (ttl_ms, redeems) = (body.ttl_ms.unwrap_or(DEFAULT_TTL_MS), call.session());
    let request = |tokens| {
        let session = NewSession { hash, tokens, is_code: body.link, ttl_ms, redeems };
        RequestKind::Session(Box::new(SessionRequest::Create(session)))
    };
    // Validate everything first, because signing in a person can create tokens.
    request(vec![TokenId::from_bits(0); body.tokens.len()]).check().map_err(ApiError::refused)?;
    if redeems.is_some() && (body.link || body.person.is_some() || !body.tokens.is_empty()) {
        return Err(forbidden("a sign-in code can only be exchanged for a session; send only `ttl_ms`"));
    }
    let (actor, tokens) = match &body.person {
        Some(_) if !body.tokens.is_empty() => {
            return Err(Problem::invalid_field("tokens", "send either `person` or `tokens`").into());
        }
        Some(person) => {
            let tokens = person_tokens(&call, person).await?;
            (Actor::Token(tokens[0]), tokens)
        }
        None => (call.actor(), further_tokens(&call, &body.tokens).await?),
    };
    let index = call.write_as(actor, request(tokens)).await?.index;
    call.app.consensus.wait_applied(index).await.map_err(|_| crate::raft::Unavailable::Uncertain)?;
    let session = Session { secret: Some(secret), ..view(&call, &hash)? };
    Ok(ApiResponse::ok(session, index).created_at("/v1/sessions/current".to_owned()))
}

/// Get the session that is the request's credential.
///
/// Reads the node's local state, so it works without a leader.
#[utoipa::path(get, path = "/v1/sessions/current", operation_id = "get_session", tag = "tokens",
    responses((status = 200, body = Session, description = "The session, without its secret.")))]
pub(crate) async fn show(call: Call) -> Result<ApiResponse<Session>, ApiError> {
    Ok(ApiResponse::ok(view(&call, &current(&call)?)?, call.app.consensus.read(|_, index| index)))
}

/// End the session that is the request's credential.
#[utoipa::path(delete, path = "/v1/sessions/current", operation_id = "end_session", tag = "tokens",
    responses((status = 204, description = "The session has ended.")))]
pub(crate) async fn end(call: Call) -> Result<NoContent, ApiError> {
    let written = call.write(RequestKind::Session(Box::new(SessionRequest::End(current(&call)?)))).await?;
    Ok(NoContent { index: written.index })
}

fn current(call: &Call) -> Result<SessionHash, ApiError> {
    let detail = "the credential is not a session; create one with `POST /v1/sessions`";
    call.session().ok_or_else(|| ApiError::new(ErrorCode::NotFound, detail))
}

fn view(call: &Call, hash: &SessionHash) -> Result<Session, ApiError> {
    let session = call.app.consensus.read(|state, _| state.session(hash, clock::wall()));
    Ok(session.map_err(ApiError::refused)?.view)
}

fn forbidden(detail: &str) -> ApiError {
    ApiError::new(ErrorCode::Forbidden, detail)
}

async fn further_tokens(call: &Call, secrets: &[String]) -> Result<Vec<TokenId>, ApiError> {
    let mut tokens = Vec::new();
    for secret in secrets {
        let Actor::Token(token) = auth::actor(&call.app, secret, call.cluster_incarnation()).await? else {
            return Err(forbidden("`tokens` may contain only role tokens"));
        };
        tokens.push(token);
    }
    Ok(tokens)
}

/// Returns the person's token for each role, which is created on first use. It outlives the session, because an
/// approval is valid only while its approver has a token.
async fn person_tokens(call: &Call, person: &Person) -> Result<Vec<TokenId>, ApiError> {
    if call.actor() != Actor::Operator {
        return Err(forbidden("only the operator token can sign in a person"));
    }
    let Person { tenant, name, roles } = person;
    let allowed = [Role::Approver, Role::Auditor, Role::Admin];
    if !(1..=allowed.len()).contains(&roles.len()) || !roles.iter().all(|role| allowed.contains(role)) {
        let detail = "expected one to three of `approver`, `auditor` and `admin`";
        return Err(Problem::invalid_field("person.roles", detail).into());
    }
    call.app.read_barrier().await?;
    let mut tokens = Vec::new();
    for role in allowed.into_iter().filter(|role| roles.contains(role)) {
        if let Some(id) = call.app.consensus.read(|state, _| state.person_token(tenant, role, name)) {
            tokens.push(id);
            continue;
        }
        let (id, secret_hash) =
            (TokenId::from_bits(ids::ulid_bits()), person_token_hash(ids::secret_bytes()));
        let (tenant, name) = (Some(tenant.clone()), name.clone());
        call.write(RequestKind::CreateToken { id, tenant, role: role.into(), name, secret_hash }).await?;
        tokens.push(id);
    }
    Ok(tokens)
}
