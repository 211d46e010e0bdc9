//! Credential identity lookup for audit records. It ignores validity, so it must not be used for
//! authorization.
use crate::{command::Actor, state::State};
use ringfence_protocol::{Principal, RunId, Tenant};

/// The owner of a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The tenant.
    pub tenant: Tenant,
    /// The principal. For a run, this is its creator.
    pub principal: Principal,
    /// The run ID, for a run credential.
    pub run: Option<RunId>,
}

impl State {
    /// Returns the owner of a credential, even an expired or revoked one. Returns `None` for the operator and
    /// for unknown credentials.
    #[must_use]
    pub fn identify(&self, actor: &Actor) -> Option<Identity> {
        match actor {
            Actor::Operator => None,
            Actor::Token(id) => self.access.token(*id).map(|token| Identity {
                tenant: token.tenant.clone(),
                principal: token.principal(),
                run: None,
            }),
            Actor::Run(id) => self.lessor.run(*id).map(|run| Identity {
                tenant: run.tenant.clone(),
                principal: run.created_by.clone(),
                run: Some(*id),
            }),
        }
    }
}
