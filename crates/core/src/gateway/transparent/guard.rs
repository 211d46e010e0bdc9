//! Writes for which the upstream's guard decides what must be leased and approved.
//!
//! Only the guard knows the further actions of a command, and the rows that its handler changes. To ask a person once, the
//! write therefore goes to the guard before its approval. If policy already holds it, its grant requires a statement
//! whatever the guard's own view of the rules is, so that send cannot take effect. The guard's rejection returns the
//! operation to the queue with what it has named, and the gateway's next step requests the approval as usual.
//!
//! If that rejection is lost, a lookup must [fence the send out](crate::gateway::fencing) before the approval is
//! requested.
use super::Step;
use crate::{
    gateway::state::{Gateway, calls::GuardRecord},
    operation::state::{Operations, tables::ApprovalRecord},
    state::{ApplyContext, State},
    upgrade::features::Features,
};
use alloc::{boxed::Box, vec::Vec};
use core::iter::once;
use ringfence_protocol::{
    Action, OperationId, Scope,
    api::{ApprovalState, Json, Operation},
    gateway::{GuardDemand, GuardRequest, GuardedAttempt, GuardedRoute},
};
use serde_json::Value;

/// A longer command stays out of the operation. The approver still sees the request's body.
const MAX_COMMAND_BYTES: usize = 32 << 10;
/// With the scopes of the route and the write's own, these fit in a write set.
const MAX_DEMANDED_SCOPES: usize = 128;

/// Adds the fields of the guard's command to the gateway's, because a rule's `show` and `exact` need them.
fn with_fields(command: &Json, of_guard: &Json) -> Json {
    let (mut command, fields) = (command.value(), of_guard.value());
    if let (Value::Object(members), Value::Object(fields)) = (&mut command, fields)
        && of_guard.as_str().len() <= MAX_COMMAND_BYTES
    {
        // The gateway's own members start with `$`, and must stay the first.
        for (name, value) in fields.into_iter().filter(|(name, _)| name.as_str() >= "%") {
            members.entry(name).or_insert(value);
        }
    }
    (&command).into()
}

impl State {
    /// Whether policy holds a send that is about to start. The start charges any budget, which changes the answer.
    pub(super) fn is_held_at_guard(&self, step: &Step<'_>, operation: &Operation) -> bool {
        self.gateway.guard_record(operation.id).is_some_and(|record| {
            let requirements = self.requirements_before_guard(operation, step.run);
            (record.is_held && !operation.has_not_begun())
                || requirements.is_ok_and(|it| !it.needs_no_approval())
        })
    }

    /// Records the terms of a send that has started. `operation` is from before that.
    pub(super) fn record_guarded_send(&mut self, operation: &Operation, is_held: bool) {
        let Some(record) = self.gateway.guard_record(operation.id) else { return };
        let is_resend = !operation.has_not_begun();
        let can_fence = !is_resend || record.can_fence || self.gateway.fencing(operation.id).is_some();

        let needs_lookup = can_fence && (is_resend || (is_held && operation.approval.is_none()));
        let lookup_fence = needs_lookup.then(|| self.lessor.take_fence());
        self.gateway.update_guard(operation.id, |record| {
            (record.is_held, record.can_fence, record.lookup_fence) = (is_held, can_fence, lookup_fence);
        });
    }

    /// Returns the terms of a write's latest attempt, if its guard has a say in the approval.
    #[must_use]
    pub fn guarded_attempt(&self, id: OperationId) -> Option<GuardedAttempt> {
        let &GuardRecord { is_held, lookup_fence, fingerprint, .. } = self.gateway.guard_record(id)?;
        Some(GuardedAttempt {
            is_held,
            attempts: self.gateway.call(id)?.attempts.clone(),
            lookup_fence,
            fingerprint,
        })
    }

    /// Takes the demand with which a guard has rejected the latest send. It is conclusive if no other send can take
    /// effect. Returns whether the operation may return to the queue.
    pub(in crate::gateway) fn take_demand(
        &mut self,
        operation: &mut Operation,
        demand: GuardDemand,
        is_conclusive: bool,
        apply: &mut ApplyContext,
    ) -> bool {
        if self.gateway.write_record(operation.id).is_none() {
            return false;
        }

        if let GuardDemand::Approval(request) = &demand
            && is_conclusive
            && self.round_of(request.summary.as_ref()) > self.round_of(operation.summary.as_ref())
        {
            self.operations.give_up_approval(operation, apply, self.features(), self.log_ms);
        }

        // With a larger lease, a resend can succeed, and that decides the outcome of every send.
        if is_conclusive || matches!(demand, GuardDemand::Lease(_)) {
            self.meet_demand(operation, demand);
        }
        is_conclusive
    }

    /// The grant of a held send requires approval everywhere, so its summary covers rows that no rule holds. The
    /// statement must still name every scope that the route declares.
    fn needed_covers(&self, operation: &Operation, mut covers: Vec<Scope>) -> Vec<Scope> {
        let declares_none = self
            .gateway
            .guard_record(operation.id)
            .and_then(|record| record.route.as_ref())
            .is_some_and(|route| route.scopes.is_empty());
        if declares_none && operation.summary.is_some() {
            let row_actions =
                self.operations.row_actions(&operation.tenant, operation.summary.as_ref(), self.features());
            let actions = || once(&operation.action).chain(&operation.further_actions).chain(&row_actions);
            covers.retain(|scope| {
                actions()
                    .any(|action| self.operations.requires_approval_within(&operation.tenant, scope, action))
            });
        }
        covers
    }

    fn meet_demand(&mut self, operation: &mut Operation, demand: GuardDemand) {
        match demand {
            GuardDemand::Lease(scopes) => self.gateway.update_guard(operation.id, |record| {
                record.demanded_scopes.retain(|known| !scopes.contains(known));
                record.demanded_scopes.splice(..0, scopes);
                record.demanded_scopes.truncate(MAX_DEMANDED_SCOPES);
            }),
            // What a person has approved never changes.
            GuardDemand::Approval(_) if operation.approval.is_some() => {}
            GuardDemand::Approval(GuardRequest {
                command,
                further_actions,
                covers,
                summary,
                fingerprint,
            }) => {
                self.gateway.update_guard(operation.id, |record| {
                    (record.asks_first, record.fingerprint) = (false, fingerprint);
                });
                (operation.further_actions, operation.summary) = (further_actions, summary);
                operation.covers = self.needed_covers(operation, covers);
                if let Some((own, of_guard)) = operation.command.as_ref().zip(command) {
                    operation.command = Some(with_fields(own, &of_guard));
                }
            }
        }
    }
}

impl Gateway {
    pub(in crate::gateway) fn guard_record(&self, id: OperationId) -> Option<&GuardRecord> {
        self.call(id)?.guard.as_deref()
    }

    fn update_guard(&mut self, id: OperationId, change: impl FnOnce(&mut GuardRecord)) {
        self.calls_mut().update(id, |call| change(call.guard.get_or_insert_with(Box::default)));
    }

    /// Records what a claim states about its route. A gateway that states nothing would not pass on the guard's answer.
    pub(in crate::gateway) fn note_guarded_route(
        &mut self,
        id: OperationId,
        route: Option<GuardedRoute>,
        is_new: bool,
    ) {
        if route.is_some() || self.guard_record(id).is_some() {
            self.update_guard(id, |record| {
                record.asks_first = route.is_some() && (is_new || record.asks_first);
                record.route = route;
            });
        }
    }

    /// Returns the actions and the scopes that a write's automatic lease includes besides its own.
    pub(super) fn guarded_reach(&self, operation: &Operation) -> (Vec<Action>, Vec<Scope>) {
        let Some(record) = self.guard_record(operation.id) else { return (Vec::new(), Vec::new()) };
        let GuardedRoute { actions, mut scopes } = record.route.clone().unwrap_or_default();
        scopes.extend_from_slice(&record.demanded_scopes);
        (actions, scopes)
    }

    /// Whether an operation's next request for approval is the one that its guard has just named.
    pub(crate) fn follows_guard_rejection(&self, operation: &Operation) -> bool {
        operation.approval.is_none()
            && self.guard_record(operation.id).is_some_and(|record| !record.asks_first)
    }

    /// Sends an operation to its guard again if it has lost its approval, because its summary is as old as that.
    pub(crate) fn ask_guard_again(&mut self, operation: &mut Operation) -> bool {
        let has_route = self.guard_record(operation.id).is_some_and(|record| record.route.is_some());
        if operation.approval.is_none() || !has_route {
            return false;
        }

        self.update_guard(operation.id, |record| (record.asks_first, record.fingerprint) = (true, None));
        (operation.further_actions, operation.covers, operation.summary) = (Vec::new(), Vec::new(), None);
        true
    }
}

impl Operations {
    /// Ends the approval of a send that has met further held changes, so that the next step requests one that includes
    /// them.
    fn give_up_approval(
        &mut self,
        operation: &mut Operation,
        apply: &mut ApplyContext,
        features: Features,
        log_ms: u64,
    ) {
        if let Some(id) = operation.approval.take()
            && let Some(record) = self.approval(id)
        {
            let record = ApprovalRecord { state: ApprovalState::Superseded, ..record.as_ref().clone() };
            self.store_approval(id, record, apply, features, log_ms);
        }
    }
}
