//! Dispatch of commands: the only entry point that changes the state.
use crate::{
    access::{RequestContext, done, runs::RunRequest, tokens::TokenRequest},
    command::{ClientRequest, Command, Genesis, Request, RequestKind},
    fields::{check_range, invalid},
    job::state::private_scopes::is_private,
    lease::command::LeaseRequest,
    limits,
    outcome::{Outcome, Refusal, Reply, Success},
    state::{ApplyContext, State, empty_reply},
    stored::archive_entry::ArchiveLookup,
};

impl State {
    /// Applies a log entry.
    ///
    /// Log time advances and due deadlines are processed before the request is evaluated. A rejected request
    /// has no other effect, except that a rejected gateway write leaves its queue and records the reason, and that a
    /// freeze pauses the run whose operation it rejects.
    pub fn apply(&mut self, command: Command) -> Outcome {
        let mut apply = ApplyContext::at(command.wall);

        // Signs of life count before time advances, so that a stalled leader does not drop waiters.
        if let Request::Attend(leases) = &command.request {
            self.keep_waiters_alive(leases, self.log_ms.max(command.log_ms));
        }
        if let Request::Presence(report) = &command.request {
            self.keep_reporter_alive(report.reporter, self.log_ms.max(command.log_ms));
        }
        // A skip comes first too, because an expiry takes a fence.
        if command.request == Request::SkipFences {
            self.skip_fences(command.wall);
        }
        if command.request == Request::AdvanceFences && self.supports(&command.request) {
            self.advance_fences(command.wall);
        }
        self.advance(command.log_ms, &mut apply);

        let is_tick = matches!(command.request, Request::Tick);
        let reply = match command.request {
            request if !self.supports(&request) => Err(self.level_too_low(&request)),
            Request::Tick
            | Request::SkipFences
            | Request::AdvanceFences
            | Request::Compare
            | Request::JournalHead(_)
            | Request::AdmitNode(_)
            | Request::Denied(_) => Ok(empty_reply()),
            Request::Attend(leases) => {
                leases.iter().for_each(|lease| self.lessor.note_reconnected(*lease, &mut apply.rechecks));
                Ok(empty_reply())
            }
            Request::Absent(leases) => {
                self.note_disconnected(&leases);
                Ok(empty_reply())
            }
            Request::Presence(report) => self.apply_presence(&report, &mut apply),
            Request::Deadlocks(report) => Ok(self.apply_deadlock_report(report, &mut apply)),
            Request::Genesis(genesis) => self.begin(genesis),
            Request::Client(request) => self.serve_with_lookup(request, &mut apply),
            Request::Renewals(renewals) => {
                let results = renewals.into_iter().map(|renewal| self.serve(renewal.request(), &mut apply));
                Ok(done(Reply::Each(results.collect())))
            }
            Request::RetireNode(node) => self.retire_node(node),
            Request::RaiseLevel(level) => Ok(self.raise_level(level)),

            // The features that are built on leases.
            Request::ExpireArchived(expired) => Ok(self.expire_uncached(expired)),
            Request::RefreshArchivedJob(refresh) => self.refresh_archived_job(*refresh),
            Request::AdvanceWebhook(webhook, seq) => Ok(self.advance_webhook(&webhook, seq)),
            Request::Retain(retention) => Ok(self.operations.set_retention(retention)),
        };

        self.finish_entry(is_tick, &mut apply);
        Outcome {
            reply,
            events: apply.events,
            archived: apply.archived,
            permanent_keys: apply.permanent_keys,
        }
    }

    fn begin(&mut self, genesis: Genesis) -> Result<Success, Refusal> {
        if self.genesis.is_some() {
            return Err(Refusal::AlreadyBegun);
        }
        self.genesis = Some(genesis);
        Ok(empty_reply())
    }

    /// Serves a request with the archive entries that the leader has read for it, because `apply` reads no disk.
    fn serve_with_lookup(
        &mut self,
        mut request: ClientRequest,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let mut lookup = request.lookup.take().map_or_else(ArchiveLookup::default, |lookup| *lookup);
        self.with_permanent_lookup(&self.permanent_lookups_for(&request), lookup.permanent.take(), |state| {
            state.with_lookup(&state.lookups_for(&request), lookup, |state| state.serve(request, apply))
        })
    }

    /// Checks a request's fields, some of whose limits depend on the feature level.
    fn validate(&self, operation: &RequestKind) -> Result<(), Refusal> {
        if !self.features().has_long_waits() {
            check_range("wait_ms", operation.wait_ms(), &(0..=limits::MAX_POLL_MS))?;
        }
        operation.check()?;
        self.check_reserved_scopes(operation)
    }

    /// Authenticates, authorizes and validates a client's request, and then executes it.
    fn serve(&mut self, request: ClientRequest, apply: &mut ApplyContext) -> Result<Success, Refusal> {
        if self.genesis.is_none() {
            return Err(Refusal::NotReady);
        }
        let subject = self.subject_for(&request.actor, &request.operation)?;
        subject.require_permission(request.operation.required_permission())?;
        self.validate(&request.operation)?;
        let context = RequestContext::new(subject, apply.wall, request.key);

        match request.operation {
            RequestKind::CreateRun { id, name, labels, allow, authority, lifetime_ms } => {
                let spec = RunRequest { id, name, labels, allow, authority, lifetime_ms };
                self.create_run(&context, spec, apply)
            }
            RequestKind::EndRun { run, revoke, reason } => {
                self.end_run(&context, run, revoke, &reason, apply)
            }
            RequestKind::ExtendRun { run, by_ms } => self.extend_run(&context, run, by_ms),
            RequestKind::Acquire { id, run, write_set, terms, attributes, break_glass } => {
                let spec = LeaseRequest { id, write_set: write_set.into(), terms, attributes };
                match break_glass {
                    None => self.acquire(&context, run, spec, apply),
                    Some(emergency) => self.break_glass(&context, run, spec, emergency, apply),
                }
            }
            RequestKind::Renew { lease, progress } => self.renew(&context, lease, progress),
            RequestKind::RenewMany { leases } => Ok(self.renew_many(&context, leases)),
            RequestKind::Heartbeat { run, progress } => self.heartbeat(&context, run, &progress),
            RequestKind::Release { lease } => self.release(&context, lease, apply),
            RequestKind::Cancel { run, key } => self.cancel(&context, run, &key, apply),
            RequestKind::RevokeLease { lease, fence, reason } => {
                self.revoke(&context, lease, fence, reason, apply)
            }
            RequestKind::CreateToken { id, tenant, role, name, secret_hash } => {
                let spec = TokenRequest { id, tenant, role, name, secret_hash };
                self.create_token(&context, spec)
            }
            RequestKind::RevokeToken { id } => self.revoke_token(&context, id, apply),
            RequestKind::Session(session) => self.apply_session_request(&context, request.actor, *session),

            // The features that are built on leases.
            RequestKind::Freeze(request) => self.set_freeze(&context.subject, &request, apply),
            RequestKind::Unfreeze(request) => {
                Ok(self.unfreeze(context.subject.tenant()?, request.number, apply))
            }
            RequestKind::Operation(request) => self
                .apply_operation_request(&context, *request, apply)
                .inspect_err(|refusal| self.pause_rejected_run(&context.subject, refusal)),
            RequestKind::Gateway(request) => self.apply_gateway_request(&context, *request, apply),
            RequestKind::Job(request) => self.apply_job_request(&context, *request, apply),
            RequestKind::Receipt(receipt) => {
                self.supersede_by_write(context.subject.tenant()?, &receipt, apply);
                Ok(empty_reply())
            }
        }
    }

    /// Rejects a request for the scopes that the cluster itself adds to the leases of jobs.
    fn check_reserved_scopes(&self, request: &RequestKind) -> Result<(), Refusal> {
        let mut entries =
            request.write_set().iter().chain(request.pool().into_iter().flat_map(|pool| pool.iter()));
        if self.features().has_private_scopes() && entries.any(|entry| is_private(&entry.scope)) {
            return Err(invalid(
                "write_set",
                "the scopes under `ringfence-job/` are reserved; use another name",
            ));
        }
        Ok(())
    }
}
