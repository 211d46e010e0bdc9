//! What is intended: operations, the approvals that they need, and the policies that ask for them.
//!
//! Owns their tables, which exist from feature level [`INTENTS`](level::INTENTS) on. Guarantees that a key stands
//! for one operation, that an operation has one executor, that it is `unknown` from the very entry on in which its
//! executor's lease ends, and that an approval is used once, for what was shown. Must not know what a command does.
//!
//! In reading order: `claim` (a key becomes an operation), `course` (from there to its end), `approvals` (who said yes to
//! what), `allowances` (a yes beforehand), `overtaken` (what makes one void), `policies` and `values` (what is asked for, and whether a command has it),
//! `archive` (what stays of what is over), `retention` (and for how long), `classes` (the same of audit records), `tables`, `read`, `refusal`, `check`, `invariants`.
mod allowances;
mod approvals;
mod archive;
mod bounds;
mod check;
mod claim;
mod classes;
mod course;
mod grant_rules;
mod invariants;
mod overtaken;
mod policies;
mod read;
mod refusal;
mod restored;
mod retention;
mod statements;
mod tables;
mod values;

pub use archive::Archived;
pub use classes::{Class, Classes};
pub use grant_rules::grant_rules;
pub use policies::{Demand, Question};
pub use read::{Kept, Listed, OperationFilter, tell_operation};
pub use refusal::{ApprovalRefusal, IntentRefusal, Seen, etag};
pub use retention::Retention;
pub use statements::Signable;
pub(crate) use tables::Intents;

use crate::{
    ask::{Ask, owner_of},
    level, limits,
    outcome::{Done, Granted, Refusal, Reply, Thing},
    permission::Right,
    records::Made,
    state::{State, Turn},
};
use alloc::{boxed::Box, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Action, ApprovalId, Fingerprint, LeaseId, OperationId, Reason, RunId, Scope,
    body::{
        Actions, Approval, CompleteOperation, CreateOperation, DoubtOperation, Operation, Policies,
        PoliciesV2, ResolveOperation,
    },
};
use serde::{Deserialize, Serialize};

/// What is asked for about operations, approvals and policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// Give an intended action its identity.
    Claim {
        /// The id that it will have, if it is new.
        id: OperationId,
        /// The id that its approval will have, if it needs one.
        approval: ApprovalId,
        /// What the command means.
        fingerprint: Fingerprint,
        /// What is intended.
        wish: Box<CreateOperation>,
    },
    /// Begin.
    Start {
        /// Which.
        operation: OperationId,
        /// Under which lease; `None`: the one that it was claimed with.
        lease: Option<LeaseId>,
    },
    /// Say what came of it.
    Complete {
        /// Which.
        operation: OperationId,
        /// What.
        ending: Box<CompleteOperation>,
    },
    /// Call it off before it begins.
    Cancel {
        /// Which.
        operation: OperationId,
    },
    /// Say that nobody knows what came of it.
    Doubt {
        /// Which.
        operation: OperationId,
        /// What is known.
        doubt: DoubtOperation,
    },
    /// Say, with evidence, what came of it after all.
    Resolve {
        /// Which.
        operation: OperationId,
        /// What, and by what that is known.
        resolution: Box<ResolveOperation>,
    },
    /// Put other policies in place.
    PutPolicies {
        /// The version that was read: another one changes nothing.
        expected: u64,
        /// The policies.
        policies: Box<Policies>,
    },
    /// Say yes to one operation.
    Approve {
        /// Which approval.
        approval: ApprovalId,
        /// Of what was shown.
        fingerprint: Fingerprint,
        /// Until when it has to begin.
        valid_for_ms: u64,
    },
    /// Say no.
    Deny {
        /// Which approval.
        approval: ApprovalId,
        /// Why.
        reason: Reason,
    },
    /// Say yes beforehand to bounded work of one run.
    Allow {
        /// The id that the approval will have.
        id: ApprovalId,
        /// The run.
        run: RunId,
        /// What it may write.
        scopes: Vec<Scope>,
        /// What it may do there.
        actions: Actions,
        /// How many operations.
        count: u32,
        /// Until when.
        valid_for_ms: u64,
    },
    /// [`Self::PutPolicies`] with `statement: at_start` in at least one rule.
    PutPoliciesV2 {
        /// The version that is replaced.
        expected: u64,
        /// The policies.
        policies: Box<Policies>,
        /// The indexes of those rules.
        statement_at_start: Vec<usize>,
    },
}

/// What came of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentReply {
    /// The operation, as it is now.
    Operation(Operation),
    /// The operation is over, and its details are in the archive.
    Archived(Archived),
    /// The approval, as it is now, without its signed statement; see [`State::read_approval`].
    Approval(Approval),
    /// The policies and their version.
    Policies(u64, Arc<Policies>),
    /// A lease of which policy wants approvals: for which actions, entry by entry.
    Lease(Granted, Vec<Vec<Action>>),
}

impl State {
    pub(crate) fn intend(&mut self, ask: &Ask, intent: Intent, turn: &mut Turn) -> Result<Done, Refusal> {
        match intent {
            // Its key is the operation's own, and lives as long as the operation.
            Intent::Claim { id, approval, fingerprint, wish } => {
                self.claim(ask, &claim::Claim { id, approval, fingerprint, wish: *wish }, turn)
            }
            Intent::PutPolicies { expected, policies } => {
                self.put_policies(ask, expected, *policies, Vec::new(), turn)
            }
            Intent::PutPoliciesV2 { expected, policies, statement_at_start } => {
                self.put_policies(ask, expected, *policies, statement_at_start, turn)
            }
            other @ (Intent::Start { .. }
            | Intent::Complete { .. }
            | Intent::Cancel { .. }
            | Intent::Doubt { .. }
            | Intent::Resolve { .. }
            | Intent::Approve { .. }
            | Intent::Deny { .. }
            | Intent::Allow { .. }) => self.carry_on(ask, other, turn),
        }
    }

    fn carry_on(&mut self, ask: &Ask, intent: Intent, turn: &mut Turn) -> Result<Done, Refusal> {
        let owner = owner_of(&ask.subject);
        if let Some(done) = self.replay(ask, &owner)? {
            if let Intent::Start { operation, .. } = intent {
                self.refuse_second_executor(ask, operation)?;
            }
            return Ok(done);
        }
        if let Some(operation) = self.says_again(ask, &intent)? {
            let reply = self.archived_reply(operation, None)?;
            self.note(ask, &owner, Made::Operation(operation));
            return Ok(Done { reply, replayed: true });
        }
        // Whatever is decided or ends is told as an event. Of a doubt there may be more to say.
        let (told, may_add) = (turn.events.len(), matches!(intent, Intent::Doubt { .. }));
        let made = match intent {
            Intent::Start { operation, lease } => {
                Made::Operation(self.start_operation(ask, operation, lease, turn)?)
            }
            Intent::Complete { operation, ending } => {
                Made::Operation(self.complete_operation(ask, operation, *ending, turn)?)
            }
            Intent::Cancel { operation } => Made::Operation(self.cancel_operation(ask, operation, turn)?),
            Intent::Doubt { operation, doubt } => {
                Made::Operation(self.doubt_operation(ask, operation, doubt, turn)?)
            }
            Intent::Resolve { operation, resolution } => {
                Made::Operation(self.resolve_operation(ask, operation, *resolution, turn)?)
            }
            Intent::Approve { approval, fingerprint, valid_for_ms } => {
                Made::Approval(self.approve(ask, approval, fingerprint, valid_for_ms, turn)?)
            }
            Intent::Deny { approval, reason } => Made::Approval(self.deny(ask, approval, reason, turn)?),
            Intent::Allow { id, run, scopes, actions, count, valid_for_ms } => {
                let allowance = allowances::Allowance { id, run, scopes, actions, count, valid_for_ms };
                Made::Approval(self.allow(ask, allowance, turn)?)
            }
            Intent::Claim { .. } | Intent::PutPolicies { .. } | Intent::PutPoliciesV2 { .. } => {
                unreachable!("both are done before a key is looked for")
            }
        };
        self.note(ask, &owner, made);
        let replayed = turn.events.len() == told && !may_add;
        Ok(Done { reply: self.made_reply(ask, made)?, replayed })
    }

    /// What a key was used for, as it is now.
    pub(crate) fn made_reply(&self, ask: &Ask, made: Made) -> Result<Reply, Refusal> {
        let reply = match made {
            Made::Operation(operation) => {
                let Some(known) = self.intents.operation(operation) else {
                    return self.archived_reply(operation, None);
                };
                IntentReply::Operation(known.as_ref().clone())
            }
            Made::Approval(approval) => {
                let view = self.approval_view(approval, self.log_ms, ask.wall);
                IntentReply::Approval(view.ok_or(Refusal::NotFound(Thing::Approval))?)
            }
            Made::Run(_) | Made::Lease(_) | Made::LeaseOver(..) | Made::Canceled | Made::Token(_) => {
                unreachable!("these are no intents")
            }
        };
        Ok(Reply::Intent(Box::new(reply)))
    }
}

impl Intent {
    /// Builds the request that replaces a tenant's policies, in the oldest variant that can express it.
    #[must_use]
    pub fn put_policies(expected: u64, policies: PoliciesV2) -> Self {
        let (policies, statement_at_start) = policies.into_parts();
        let policies = Box::new(policies);
        if statement_at_start.is_empty() {
            Self::PutPolicies { expected, policies }
        } else {
            Self::PutPoliciesV2 { expected, policies, statement_at_start }
        }
    }

    pub(crate) fn level(&self) -> u32 {
        let waits_over_a_day = |policies: &Policies| {
            policies.rules.iter().any(|rule| rule.approve_within_ms > Some(*limits::APPROVAL_MS.end()))
        };
        let is_new = matches!(self, Self::PutPoliciesV2 { .. })
            || matches!(self, Self::PutPolicies { policies, .. } if waits_over_a_day(policies));
        if is_new { level::AUTHORITY } else { level::INTENTS }
    }

    pub(crate) const fn right(&self) -> Right {
        match self {
            Self::Claim { .. } | Self::Start { .. } | Self::Complete { .. } | Self::Doubt { .. } => {
                Right::Operate
            }
            Self::Cancel { .. } => Right::CallOff,
            Self::Resolve { .. } => Right::Resolve,
            Self::PutPolicies { .. } | Self::PutPoliciesV2 { .. } => Right::ManagePolicies,
            Self::Approve { .. } | Self::Deny { .. } | Self::Allow { .. } => Right::Approve,
        }
    }

    /// Leaves out the ids that were drawn for it: what differs from one attempt to the next without the caller's doing.
    pub fn forget_drawn(&mut self) {
        if let Self::Claim { id, approval, .. } = self {
            (*id, *approval) = (OperationId::from_bits(0), ApprovalId::from_bits(0));
        } else if let Self::Allow { id, .. } = self {
            *id = ApprovalId::from_bits(0);
        }
    }

    /// Whether it creates something that stays. What was begun is still ended where space is scarce.
    pub(crate) const fn grows(&self) -> bool {
        matches!(
            self,
            Self::Claim { .. } | Self::PutPolicies { .. } | Self::PutPoliciesV2 { .. } | Self::Allow { .. }
        )
    }
}
