//! Handlers for `/v1/tokens`: creating, listing and revoking role tokens.
use crate::{
    http::{
        extract::{body::Json, call::Call, path},
        middleware::auth::{SecretHash, TOKEN_PREFIX},
        response::{ApiError, ApiResponse, NoContent, large::EncodedResponse},
    },
    ids,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ringfence_core::{Reply, RequestKind};
use ringfence_protocol::{
    Tenant, TokenId,
    api::{CreateToken, Page, Token, TokenRole},
};

/// Create a token.
///
/// `secret` is returned only once, and is omitted even from a retry with the same idempotency key. If it is
/// lost, create another token and revoke this one.
#[utoipa::path(post, path = "/v1/tokens", operation_id = "create_token", tag = "tokens", request_body = CreateToken,
    responses((status = 201, body = Token, description = "The token, with its secret.")))]
pub(crate) async fn create(
    call: Call,
    Json(body): Json<CreateToken>,
) -> Result<ApiResponse<Token>, ApiError> {
    let secret = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(ids::secret_bytes()));
    let CreateToken { name, role, tenant, .. } = body;
    let (id, secret_hash) = (TokenId::from_bits(ids::ulid_bits()), *SecretHash::of(&secret).bytes());
    let written = call.write(RequestKind::CreateToken { id, tenant, role, name, secret_hash }).await?;
    let mut token = token_of(written.reply)?;
    // A forwarded reply lacks this field.
    token.gateway = role == TokenRole::Gateway;
    // On a replay, the secret generated above was never stored, so do not return it.
    token.secret = (written.replayed != Some(true)).then_some(secret);
    let location = format!("/v1/tokens/{}", token.id);
    Ok(ApiResponse::ok(token, written.index).created_at(location).replayed(written.replayed))
}

/// List tokens, oldest first.
///
/// An admin sees its own tenant's tokens. The operator sees those of all tenants, or can filter by tenant.
#[utoipa::path(get, path = "/v1/tokens", operation_id = "list_tokens", tag = "tokens", params(
    ("tenant" = Option<Tenant>, Query, description = "Filter by tenant."),
    ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "Maximum number of items to return. Default: 100."),
    ("cursor" = Option<String>, Query, description = "The `next_cursor` value from the previous page."),
    ("consistency" = Option<String>, Query, description = "Set to `stale` to read this node's local state without contacting the leader. Default: \
         linearizable.")),
    responses((status = 200, body = Page<Token>, description = "A page of tokens, without secrets.")))]
pub(crate) async fn list(call: Call) -> Result<EncodedResponse, ApiError> {
    let parameters = call.parameters()?;
    let tenant = parameters.get::<Tenant>("tenant")?;
    let page = parameters.page::<TokenId>()?;
    let read = call.read(parameters.consistency()?, |state, subject, _| {
        state.read_tokens(subject, tenant.as_ref(), page.after, page.fetch_limit())
    });
    let (found, index) = read.await?;
    EncodedResponse::page(page, found, |token| token.id, index).await
}

/// Revoke a token.
///
/// The request is idempotent.
#[utoipa::path(delete, path = "/v1/tokens/{token}", operation_id = "revoke_token", tag = "tokens",
    params(("token" = TokenId, Path, description = "Token ID.")),
    responses((status = 204, description = "The token is revoked.")))]
pub(crate) async fn revoke(call: Call, path::Id(id): path::Id<TokenId>) -> Result<NoContent, ApiError> {
    let written = call.write(RequestKind::RevokeToken { id }).await?;
    Ok(NoContent { index: written.index })
}

fn token_of(reply: Reply) -> Result<Token, ApiError> {
    let Reply::Token(token) = reply else { return Err(ApiError::unexpected(&reply)) };
    Ok(*token)
}
