//! Role tokens. Only hashes of their secrets are stored.
use super::{
    RequestContext, done, owner_of,
    state::{
        Access,
        records::{RecordedResult, TokenRecord},
    },
};
use crate::{
    limits,
    outcome::{ObjectKind, Refusal, Reply, Success},
    state::{ApplyContext, State, empty_reply},
};
use alloc::{boxed::Box, format, string::ToString};
use ringfence_protocol::{
    Name, Tenant, TokenId,
    api::{Token, TokenRole},
};

/// A request to create a token.
pub(crate) struct TokenRequest {
    pub(crate) id: TokenId,
    pub(crate) tenant: Option<Tenant>,
    pub(crate) role: TokenRole,
    pub(crate) name: Name,
    pub(crate) secret_hash: [u8; 32],
}

impl State {
    pub(crate) fn create_token(
        &mut self,
        context: &RequestContext,
        request: TokenRequest,
    ) -> Result<Success, Refusal> {
        let owner = owner_of(&context.subject);
        if let Some(done) = self.replay(context, &owner)? {
            return Ok(done);
        }
        let tenant = token_tenant(context, request.tenant)?;
        // A duplicate secret would make the first token's holder authenticate as another principal.
        if self.access.token(request.id).is_some() || self.token_by_hash(&request.secret_hash).is_some() {
            return Err(Refusal::IdTaken);
        }
        let tokens = self.lessor.tokens_mut(&tenant);
        if tokens.len() >= limits::MAX_TOKENS_PER_TENANT {
            return Err(Refusal::LimitExceeded(
                format!(
                    "{} tokens per tenant; revoke unused tokens, which stop counting after one day",
                    limits::MAX_TOKENS_PER_TENANT
                )
                .into(),
            ));
        }
        tokens.insert(request.id);
        let record = TokenRecord {
            tenant,
            role: request.role,
            name: request.name,
            created_at: context.wall,
            secret_hash: request.secret_hash,
            revoked: false,
        };
        self.access.insert_token(request.id, record);
        self.record_key(context, &owner, RecordedResult::Token(request.id));
        Ok(self.access.token_reply(request.id).map(done).expect("the token was just created"))
    }

    /// Revokes a token and schedules its eviction in one day. Idempotent.
    pub(crate) fn revoke_token(
        &mut self,
        context: &RequestContext,
        id: TokenId,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let record = self
            .access
            .token(id)
            .filter(|token| context.subject.tenant.as_ref().is_none_or(|tenant| token.tenant == *tenant));
        let record = record.ok_or(Refusal::NotFound(ObjectKind::Token))?;
        if !record.revoked {
            let tenant = record.tenant.clone();
            let evict_at_ms = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
            self.access.revoke_token(id, evict_at_ms, &mut self.deadlines);
            self.supersede_unbacked_approvals(&tenant, apply);
        }
        Ok(empty_reply())
    }

    /// Looks up a token, even a revoked one, by the hash of its secret.
    #[must_use]
    pub fn token_by_hash(&self, secret_hash: &[u8; 32]) -> Option<TokenId> {
        self.access.token_by_hash(secret_hash)
    }
}

impl Access {
    pub(crate) fn token_view(&self, id: TokenId) -> Option<Token> {
        let record = self.token(id)?;
        Some(Token::of(id, record.tenant.clone(), record.role, record.name.clone(), record.created_at))
    }

    pub(crate) fn token_reply(&self, id: TokenId) -> Option<Reply> {
        self.token_view(id).map(|token| Reply::Token(Box::new(token)))
    }
}

/// Returns the tenant for a new token: the admin's own, or the one that the operator names.
fn token_tenant(context: &RequestContext, named: Option<Tenant>) -> Result<Tenant, Refusal> {
    match (&context.subject.tenant, named) {
        (Some(own), None) => Ok(own.clone()),
        (Some(own), Some(named)) if *own == named => Ok(named),
        (Some(_), Some(_)) => Err(Refusal::Forbidden(
            "an admin can only create tokens for its own tenant; use the operator token for other \
                 tenants"
                .into(),
        )),
        (None, Some(named)) => Ok(named),
        (None, None) => Err(Refusal::InvalidField {
            field: "tenant".to_string(),
            detail: "`tenant` is required when using the operator token".into(),
        }),
    }
}
