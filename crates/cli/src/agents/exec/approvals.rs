//! The rules that deny or hold the actions of a command's lease.
//!
//! A command can perform such an action where neither a guard nor the gateway sees it. So the command itself becomes an
//! operation for each scope, and the cluster decides on that. The grant shows which actions have such a rule.
use super::{
    args::Once,
    once::{self, CONFLICT, NOT_ALLOWED},
};
use crate::shared::{failure::Failure, output};
use ringfence_client::{Client, Error, LeaseView};
use ringfence_exec::Gateway;
use ringfence_protocol::{
    Action, Mode, OperationId, OperationState, Scope,
    api::{CancelReason, Operation},
    claims::{GrantPayload, GrantScope},
    idempotency::IdempotencyKey,
    jws::unverified,
};
use std::{ffi::OsString, process::ExitCode};

/// The operations that were claimed only for their approval.
#[derive(Default)]
pub(super) struct Approvals(Vec<Operation>);

fn is_for(operation: &Operation, scope: &Scope, action: &Action) -> bool {
    operation.resource.as_str() == scope.resource()
        && (operation.action == *action || operation.further_actions.contains(action))
        && (!scope.is_subtree() || operation.covers.contains(scope))
}

/// Whether the gateway or a guard checks each write in the scope. Only they can use an optimistic lease.
fn has_checked_writes(entry: &GrantScope, gateway: Option<&Gateway>) -> bool {
    let root = entry.s.resource().split('/').next().unwrap_or_default();
    entry.m == Mode::Optimistic || gateway.is_some_and(|it| it.upstreams().iter().any(|it| it.name == root))
}

fn missing_actions(entry: &GrantScope) -> Failure {
    let listed = entry.apr.iter().filter(|action| !action.is_any()).map(Action::as_str);
    let listed = Vec::from_iter(listed).join(", ");
    let (scope, actions) = (&entry.s, if listed.is_empty() { "every action" } else { &listed });
    Failure::Usage(format!(
        "the command was not run: policy holds or denies {actions} on {scope}, and the lease would allow that; name the \
         command's actions, as in {scope}=ACTION, or if a guard checks its writes, use {scope}:optimistic"
    ))
}

impl Approvals {
    /// Returns the held or denied actions of a lease that have no operation yet. `once` is that of `--once`.
    pub(super) fn missing(
        &self,
        lease: &LeaseView,
        once: Option<&Operation>,
        gateway: Option<&Gateway>,
    ) -> Result<Vec<(Scope, Vec<Action>)>, Failure> {
        let authority = lease.grants().borrow().clone();
        let claims = unverified::<GrantPayload>(&authority.grant).and_then(|claims| claims.expanded().ok());
        let claims =
            claims.ok_or_else(|| Failure::Local(format!("the grant of {} is unreadable", lease.id())))?;

        let mut missing = Vec::new();
        for entry in claims.base.scopes.iter().filter(|entry| !entry.apr.is_empty()) {
            if entry.a.list().is_some() {
                let is_new =
                    |action: &&Action| !self.0.iter().chain(once).any(|it| is_for(it, &entry.s, action));
                let actions: Vec<_> = entry.apr.iter().filter(is_new).cloned().collect();
                missing.extend((!actions.is_empty()).then(|| (entry.s.clone(), actions)));
            } else if !has_checked_writes(entry, gateway) {
                return Err(missing_actions(entry));
            }
        }
        Ok(missing)
    }

    /// Asks for the approval of these actions, and waits. Returns an exit code if one is not approved. Cancel safe.
    ///
    /// # Errors
    /// The cluster's rejection if a rule denies an action.
    pub(super) async fn request(
        &mut self,
        client: &Client,
        actions: Vec<(Scope, Vec<Action>)>,
        command: &[OsString],
        console: &str,
    ) -> Result<Option<ExitCode>, Failure> {
        let known = self.0.len();
        for (scope, actions) in actions {
            let key = format!("exec-{:032x}", rand::random::<u128>());
            let key = IdempotencyKey::from_text(&key).expect("a short key");
            let first = actions.iter().find(|action| once::is_create(action)).unwrap_or(&actions[0]);
            let claim = Once::new(key, &scope, (first.clone(), &actions), Vec::new());
            self.0.push(claim.claim(client, &claim.describe(command)?).await?);
        }

        for claimed in &self.0[known..] {
            let Operation { id, state, cancel_reason, detail, .. } =
                once::await_decision(client, claimed.clone(), console).await?;
            // If a freeze has voided the approval, the command asks again before it starts.
            if !matches!(state, OperationState::Queued | OperationState::AwaitingApproval) {
                let why = detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
                output::note(&format!(
                    "ringfence: the command was not run: {id} is {state}{why}; to ask again, repeat the command"
                ));
                let is_denied = cancel_reason == Some(CancelReason::ApprovalDenied);
                return Ok(Some(ExitCode::from(if is_denied { NOT_ALLOWED } else { CONFLICT })));
            }
        }
        Ok(None)
    }

    /// Cancels the operations whose approval a freeze has voided, so that they are missing again. Returns whether there
    /// were any.
    pub(super) async fn discard_voided(&mut self, client: &Client) -> Result<bool, Error> {
        let count = self.0.len();
        for id in self.ids() {
            if client.api().operation(id).await?.body.state == OperationState::AwaitingApproval {
                client.api().cancel_operation(id).await?;
                self.0.retain(|operation| operation.id != id);
            }
        }
        Ok(self.0.len() < count)
    }

    pub(super) fn ids(&self) -> Vec<OperationId> {
        self.0.iter().map(|operation| operation.id).collect()
    }

    /// Cancels the operations that have not started, because no other command has their keys.
    pub(super) async fn withdraw(&self, client: &Client) {
        for id in self.ids() {
            if client.api().operation(id).await.is_ok_and(|found| found.body.has_not_begun()) {
                // If this fails, the approval expires.
                client.api().cancel_operation(id).await.ok();
            }
        }
    }
}
