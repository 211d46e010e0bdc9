//! Sessions: expiring secrets that stand for one or more role tokens, or for the operator token.
use super::{
    RequestContext,
    command::{NewSession, SessionHash, SessionRequest},
    state::{Access, sessions::SessionRecord},
};
use crate::{
    command::Actor,
    limits,
    outcome::{Refusal, Success},
    permission::Permission,
    state::{State, empty_reply},
};
use alloc::{format, vec, vec::Vec};
use ringfence_protocol::{Name, Principal, Role, Tenant, Timestamp, TokenId, api::Session};

/// The order in which a session's roles are tried. Approvers and auditors see unredacted commands, and an admin
/// may act on runs that it did not create.
const PREFERENCE: [Role; 5] = [Role::Approver, Role::Auditor, Role::Admin, Role::Orchestrator, Role::Target];

/// The start of the secret hash of a person's token. No secret with such a hash can be found, so the token works
/// only through sessions.
const NO_SECRET: [u8; 16] = [0; 16];

/// Returns the secret hash for a new token of a person.
#[must_use]
pub fn person_token_hash(mut random: [u8; 32]) -> [u8; 32] {
    random[..NO_SECRET.len()].copy_from_slice(&NO_SECRET);
    random
}

/// A valid session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveSession {
    /// The actor for each of the roles in `view`. Never empty.
    pub actors: Vec<Actor>,
    /// Whether this is a one-time code.
    pub is_code: bool,
    /// The API view.
    pub view: Session,
}

impl State {
    /// Looks up a session or one-time code.
    ///
    /// # Errors
    /// [`Refusal::Unauthenticated`] if it is unknown, [`Refusal::CredentialExpired`], or
    /// [`Refusal::CredentialRevoked`] if any of its tokens was revoked.
    pub fn session(&self, hash: &SessionHash, wall: Timestamp) -> Result<ActiveSession, Refusal> {
        let record = self.access.sessions().get(hash).ok_or(Refusal::Unauthenticated)?;
        if record.expires_at <= wall {
            return Err(Refusal::CredentialExpired);
        }
        let (mut actors, mut roles, mut principals) = (Vec::new(), Vec::new(), Vec::new());
        for id in &record.tokens {
            let token = self.access.token(*id).filter(|token| !token.revoked);
            let token = token.ok_or(Refusal::CredentialRevoked)?;
            actors.push(Actor::Token(*id));
            roles.push(token.role.principal_role());
            principals.push(token.principal());
        }
        if record.tenant.is_none() {
            (actors, roles) = (vec![Actor::Operator], vec![Role::Operator]);
            principals.extend("operator:operator".parse::<Principal>());
        }
        let (tenant, expires_at) = (record.tenant.clone(), record.expires_at);
        let view = Session { tenant, roles, principals, expires_at, secret: None };
        Ok(ActiveSession { actors, is_code: record.is_code, view })
    }

    /// Returns the unrevoked token that was created for a person with [`person_token_hash`].
    #[must_use]
    pub fn person_token(&self, tenant: &Tenant, role: Role, name: &Name) -> Option<TokenId> {
        self.lessor.tenant(tenant)?.tokens.iter().copied().find(|id| {
            self.access.token(*id).is_some_and(|token| {
                (token.role.principal_role(), &token.name, token.revoked) == (role, name, false)
                    && token.secret_hash.starts_with(&NO_SECRET)
            })
        })
    }

    pub(crate) fn apply_session_request(
        &mut self,
        context: &RequestContext,
        actor: Actor,
        request: SessionRequest,
    ) -> Result<Success, Refusal> {
        match request {
            SessionRequest::Create(session) => self.create_session(context, actor, &session)?,
            SessionRequest::End(hash) => self.access.sessions_mut().remove(&hash),
        }
        Ok(empty_reply())
    }

    fn create_session(
        &mut self,
        context: &RequestContext,
        actor: Actor,
        new: &NewSession,
    ) -> Result<(), Refusal> {
        if self.access.sessions().get(&new.hash).is_some() {
            return Err(Refusal::IdTaken);
        }
        let tokens = match &new.redeems {
            Some(code) => {
                self.session(code, context.wall)?;
                let code = self.access.sessions().get(code).filter(|record| record.is_code);
                code.ok_or(Refusal::Unauthenticated)?.tokens.clone()
            }
            None => self.session_tokens(context, actor, &new.tokens)?,
        };
        let ttl_ms = if new.is_code { new.ttl_ms.min(limits::SIGN_IN_CODE_TTL_MS) } else { new.ttl_ms };
        let record = SessionRecord {
            tenant: context.subject.tenant.clone(),
            tokens,
            is_code: new.is_code,
            created_at: context.wall,
            expires_at: context.wall.plus_ms(ttl_ms),
        };
        for hash in self.access.displaced_sessions(&record, new.redeems)? {
            self.access.sessions_mut().remove(&hash);
        }
        self.access.sessions_mut().insert(new.hash, record);
        Ok(())
    }

    /// Returns the caller's token and the further ones, in order of preference.
    fn session_tokens(
        &self,
        context: &RequestContext,
        actor: Actor,
        further: &[TokenId],
    ) -> Result<Vec<TokenId>, Refusal> {
        for id in further {
            let subject = self.subject(&Actor::Token(*id))?;
            subject.require_permission(Permission::SignIn)?;
            if subject.tenant != context.subject.tenant {
                return Err(Refusal::Forbidden("all tokens of a session must belong to one tenant".into()));
            }
        }
        let mut tokens = further.to_vec();
        if let Actor::Token(own) = actor {
            tokens.push(own);
        }
        let rank = |id: &TokenId| {
            PREFERENCE.iter().position(|role| {
                self.access.token(*id).is_some_and(|token| token.role.principal_role() == *role)
            })
        };
        tokens.sort_by_key(|id| (rank(id), *id));
        tokens.dedup();
        Ok(tokens)
    }
}

impl Access {
    /// Returns the sessions to remove for a new one: the redeemed code, the tenant's invalid sessions, and the
    /// oldest session of a credential that is at its limit.
    fn displaced_sessions(
        &self,
        new: &SessionRecord,
        redeemed: Option<SessionHash>,
    ) -> Result<Vec<SessionHash>, Refusal> {
        let is_valid = |(hash, record): &(SessionHash, &SessionRecord)| {
            Some(*hash) != redeemed
                && record.expires_at > new.created_at
                && record.tokens.iter().all(|id| self.token(*id).is_some_and(|token| !token.revoked))
        };
        let (valid, mut displaced): (Vec<_>, Vec<_>) =
            self.sessions().of_tenant(new.tenant.as_ref()).partition(is_valid);
        let mut own = valid.iter().filter(|(_, record)| record.tokens.first() == new.tokens.first());
        if own.clone().count() >= limits::MAX_SESSIONS_PER_CREDENTIAL {
            displaced.extend(own.next().copied());
        } else if valid.len() >= limits::MAX_SESSIONS_PER_TENANT {
            return Err(Refusal::LimitExceeded(
                format!(
                    "{} sessions per tenant; revoke unused tokens to end their sessions",
                    limits::MAX_SESSIONS_PER_TENANT
                )
                .into(),
            ));
        }
        Ok(displaced.into_iter().map(|(hash, _)| hash).collect())
    }
}
