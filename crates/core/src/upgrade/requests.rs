//! The feature level that each request requires.
use super::level::{
    ARCHIVE, AUTHORITY, CAUSES, COMPARE, CONSOLE, CONTINUATION, FIDELITY, GATEWAY, HANDOFF, HISTORY,
    JOB_IDENTITY, JOBS, JOURNAL, OPERATIONS, POSITIONS, QUEUE, RECOVERY, SAFEGUARDS,
};
use crate::{
    command::{Request, RequestKind},
    freeze::command::{FreezeExtent, FreezeRequest, UnfreezeRequest},
    gateway::command::GatewayRequest,
    job::command::JobRequest,
    limits,
    operation::command::OperationRequest,
    outcome::Refusal,
    state::State,
};
use alloc::{boxed::Box, vec, vec::Vec};
use ringfence_protocol::{
    Mode,
    api::{AuditReceipt, HistoryEvent, PolicyRule, RequiredBound, StatementRule, TokenRole, WriteSetEntry},
    format::record::Record,
    gateway::{
        AttemptEffect, GatewayFreeze, GatewayReport, InspectionDepth, ReadAccess, ReadCheck, ReadKind,
        WriteKind,
    },
    refusal::Violation,
};

impl State {
    /// Whether the active level is at least the one that a request needs.
    pub(crate) fn supports(&self, request: &Request) -> bool {
        request.level() <= self.level
    }

    pub(crate) fn level_too_low(&self, request: &Request) -> Refusal {
        Refusal::InvalidTransition(Violation::LevelTooLow(request.level(), self.level).into())
    }
}

impl Request {
    /// Returns the minimum feature level for this request.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Compare => COMPARE,
            Self::Denied(denial) if denial.approval.is_some() => AUTHORITY,
            Self::SkipFences => RECOVERY,
            Self::Retain(_) => OPERATIONS,
            Self::JournalHead(_) => JOURNAL,
            Self::Client(client) if client.lookup.as_ref().is_some_and(|it| it.permanent.is_some()) => {
                client.operation.level().max(HANDOFF)
            }
            Self::Client(client) if client.lookup.is_some() => client.operation.level().max(ARCHIVE),
            Self::Client(client) => client.operation.level(),
            Self::ExpireArchived(_) => ARCHIVE,
            Self::AdvanceWebhook(..) => CONSOLE,
            Self::Renewals(_) => FIDELITY,
            Self::RefreshArchivedJob(_) => JOB_IDENTITY,
            Self::Presence(_) => QUEUE,
            Self::Deadlocks(_) | Self::AdvanceFences => HANDOFF,
            Self::Tick
            | Self::Genesis(_)
            | Self::Attend(_)
            | Self::Absent(_)
            | Self::Denied(_)
            | Self::AdmitNode(_)
            | Self::RetireNode(_)
            | Self::RaiseLevel(_) => 0,
        }
    }
}

impl RequestKind {
    /// Returns the minimum feature level for this request. It must not be proposed below that level, because
    /// older builds cannot decode it.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level_without_pool().max(self.pool().map_or(0, crate::Pool::level))
    }

    fn level_without_pool(&self) -> u32 {
        let is_collection = |entry: &WriteSetEntry| {
            entry.mode == Mode::Optimistic
                && entry.scope.is_subtree()
                && entry.scope.segments() < limits::MIN_SEGMENTS
        };
        match self {
            Self::Job(request) if request.level() == SAFEGUARDS => SAFEGUARDS,
            Self::Freeze(_) | Self::CreateToken { role: TokenRole::Worker, .. } => HANDOFF,
            Self::Unfreeze(_) => SAFEGUARDS,
            Self::ExtendRun { .. } => QUEUE,
            _ if self.write_set().iter().any(is_collection) => JOB_IDENTITY,
            Self::Acquire { attributes, .. } => attributes.level(),
            Self::Operation(request) => request.level(),
            Self::Receipt(receipt) => JOURNAL.max(receipt.level()),
            Self::Gateway(request) => request.level(),
            Self::CreateToken { role: TokenRole::Gateway, .. } => GATEWAY,
            Self::Session(_) => CONSOLE,
            Self::Job(request) => request.level(),
            Self::CreateRun { allow: Some(allow), .. }
                if allow
                    .iter()
                    .any(|scope| scope.is_subtree() && scope.segments() < limits::MIN_SEGMENTS) =>
            {
                CAUSES
            }
            Self::CreateRun { .. }
            | Self::EndRun { .. }
            | Self::Renew { .. }
            | Self::RenewMany { .. }
            | Self::Heartbeat { .. }
            | Self::Release { .. }
            | Self::Cancel { .. }
            | Self::RevokeLease { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. } => 0,
        }
    }
}

impl RequestKind {
    /// Makes the request for a receipt, without the fields that a cluster cannot store while it holds its level.
    #[must_use]
    pub fn receipt_at(level: u32, mut receipt: AuditReceipt) -> Self {
        if level < HANDOFF {
            receipt.changes.clear();
            receipt.change_scopes.clear();
            receipt.conflicts.clear();
            (receipt.change_count, receipt.writer, receipt.transaction) = (None, None, None);
        }
        Self::Receipt(receipt.into())
    }

    /// Makes the request that lifts one freeze. While a cluster holds its level, a scope has at most one, so the scope
    /// identifies it. The tenant's freeze can then be lifted only together with all others, which `lifts_all` permits.
    #[must_use]
    pub fn unfreeze_at(level: u32, request: UnfreezeRequest, lifts_all: bool) -> Self {
        if level >= SAFEGUARDS {
            return Self::Unfreeze(Box::new(request));
        }

        let reason = request.reason.clone();
        let scopes = match &request.extent {
            FreezeExtent::Scope(scope) => vec![scope.clone()],
            FreezeExtent::Tenant if lifts_all => Vec::new(),
            FreezeExtent::Tenant => return Self::Unfreeze(Box::new(request)),
            FreezeExtent::Gateway => {
                return Self::Gateway(Box::new(GatewayRequest::Freeze(GatewayFreeze {
                    frozen: false,
                    reason,
                })));
            }
        };
        Self::Freeze(Box::new(FreezeRequest { frozen: false, reason, scopes }))
    }
}

impl OperationRequest {
    fn level(&self) -> u32 {
        match self {
            Self::Claim { spec, .. } => spec.level().max(OPERATIONS),
            Self::PutPolicies { policies, .. } => {
                let own = if policies.operation_retention_days.is_some() { ARCHIVE } else { OPERATIONS };
                policies.rules.iter().map(rule_level).fold(own.max(policies.level()), u32::max)
            }
            Self::Recover { .. } => FIDELITY,
            Self::Replace { .. } => HISTORY,
            Self::Start { .. }
            | Self::Complete { .. }
            | Self::Cancel { .. }
            | Self::Doubt { .. }
            | Self::Resolve { .. }
            | Self::Approve { .. }
            | Self::Deny { .. }
            | Self::Allow { .. } => OPERATIONS,
        }
    }
}

fn rule_level(rule: &PolicyRule) -> u32 {
    if rule.require.contains(&RequiredBound::MaxAttempts) {
        return SAFEGUARDS;
    }
    if rule.names_discard() {
        return HISTORY;
    }
    let waits_over_a_day = rule.approve_within_ms > Some(*limits::APPROVAL_MS.end());
    let own =
        if waits_over_a_day || rule.statement == StatementRule::AtStart { AUTHORITY } else { OPERATIONS };
    own.max(rule.level())
}

impl GatewayRequest {
    /// Removes the facts that a cluster cannot store while it holds its level, so that the request is checked as before.
    pub fn lower_to(&mut self, level: u32) {
        if level < SAFEGUARDS {
            self.remove_safeguards();
        }
        if level >= HANDOFF {
            return;
        }

        if let Self::Write(_, write, _) = self
            && let Some(rules) = &mut write.check
        {
            let edit = core::mem::take(&mut rules.edit);
            if edit.is_partial_view {
                rules.max_depth = InspectionDepth::None;
            }
            if edit.may_append && write.rules.read_check == ReadCheck::IfRead {
                write.rules.read_check = ReadCheck::Off;
            }
        } else if let Self::Report(GatewayReport { effect: Some(AttemptEffect::Written(written)), .. }) = self
        {
            written.is_pending = false;
        } else if let Self::Observe(all) = self {
            for reload in all.items.iter_mut().filter(|it| it.kind == ReadKind::Reload) {
                reload.kind = ReadKind::Read;
            }
        }
    }

    /// A gateway reports the results of repeated reads only if the cluster has asked for them, so those need no removal.
    /// A request with `Ringfence-Call` is rejected instead, because parallel calls would not conflict.
    fn remove_safeguards(&mut self) {
        if let Self::Write(_, write, _) = self
            && let Some(rules) = &mut write.check
        {
            (rules.repeats_reads, rules.may_follow_listing, rules.keeps_no_read) = (false, false, false);
            rules.patch_body = None;
            if let Some(inspection) = &mut write.inspection {
                inspection.changed_members = None;
            }
        } else if let Self::Observe(all) = self {
            for item in &mut all.items {
                item.tool_result = None;
            }
        }
    }

    /// Returns the level of the tagged fields in the messages of the check for lost updates.
    fn level_of_check(&self) -> u32 {
        let level = if let Self::Write(_, write, _) = self {
            write.check.as_ref().map(Record::level).max(write.inspection.as_ref().map(Record::level))
        } else if let Self::Report(GatewayReport { effect: Some(AttemptEffect::Written(written)), .. }) = self
        {
            written.probes.iter().map(Record::level).chain([written.level()]).max()
        } else if let Self::Observe(all) = self {
            all.items.iter().map(Record::level).max()
        } else {
            None
        };
        level.unwrap_or(0)
    }

    fn level(&self) -> u32 {
        GATEWAY.max(self.level_of_check()).max(match self {
            Self::Observe(all) if all.items.iter().any(|it| it.kind == ReadKind::Reload) => HANDOFF,
            Self::Claim(_, claim, ..) => claim.level(),
            Self::Start(_, start) => start.level(),
            Self::Report(report) => report.level(),
            Self::Read(_, read) if read.access == ReadAccess::WritePart => HISTORY,
            Self::Read(_, read) => read.level(),
            Self::Write(_, write, _)
                if write
                    .check
                    .as_ref()
                    .is_some_and(|it| matches!(it.kind, WriteKind::Patch | WriteKind::Create)) =>
            {
                HISTORY.max(write.level())
            }
            Self::Write(_, write, _) => {
                FIDELITY.max(write.level()).max(write.claim.level()).max(write.rules.level())
            }
            Self::Begin(_, begin, ..) => FIDELITY.max(begin.claim.level()),
            Self::Deliver(_) => FIDELITY,
            Self::Observe(all)
                if all.items.iter().any(|it| matches!(it.kind, ReadKind::Positions { .. })) =>
            {
                POSITIONS
            }
            Self::Join(_, request) => CAUSES.max(request.level()),
            Self::Observe(_) | Self::Accept(..) | Self::Lock(..) | Self::Session(..) => CAUSES,
            Self::Freeze(_) => 0,
        })
    }
}

impl JobRequest {
    /// Removes a worker's name while the cluster holds a level that cannot store it.
    pub fn lower_to(&mut self, level: u32) {
        if let Self::TakeNamed(takeover, queue_attempt, _) = *self
            && level < HANDOFF
        {
            *self = Self::TakeStrict(takeover, queue_attempt);
        }
    }

    fn level(&self) -> u32 {
        match self {
            Self::Create(new) => CAUSES.max(new.level()),
            Self::Take(_) | Self::Finish(_) => CAUSES,
            Self::CreateStrict { new, .. } => HISTORY.max(new.level()),
            Self::TakeStrict(..) => HISTORY,
            Self::Pause(_) | Self::Resolve(..) | Self::Load { .. } => JOBS,
            Self::FinishAndWithdraw(_) | Self::PauseFor(..) | Self::Continue(_) => CONTINUATION,
            Self::FinishUnapplied { .. } => POSITIONS,
            Self::TakeNamed(..) => HANDOFF,
            Self::Update(_, update) => {
                let of_event = match &update.event {
                    HistoryEvent::Begin(begin) => begin.level(),
                    HistoryEvent::Send(send) => send.level(),
                    HistoryEvent::End(end) => end.level(),
                    HistoryEvent::Report(_) | HistoryEvent::Resume(_) => 0,
                    HistoryEvent::Repeat(_) | HistoryEvent::Adopt(_) | HistoryEvent::Mark(_) => JOBS,
                };
                HISTORY.max(of_event).max(update.begin.as_ref().map_or(0, Record::level))
            }
        }
    }
}
