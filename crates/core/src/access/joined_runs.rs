//! Runs that end once they are idle: those that the commands of one principal share by name, and those of one process.
use super::{
    RequestContext, command_runs, done,
    runs::{NewRun, RunRequest},
};
use crate::{
    limits,
    outcome::{Refusal, Success},
    state::{ApplyContext, State, digest::Digest},
};
use alloc::{collections::BTreeMap, format};
use ringfence_protocol::{
    Reason, RunId, Scope,
    api::{Authority, JoinRun, RunState},
    name::LabelKey,
};

impl State {
    /// Returns the principal's shared run with this name, and restarts its idle time. A new run gets `id`.
    pub(crate) fn join_run(
        &mut self,
        context: &RequestContext,
        id: RunId,
        request: JoinRun,
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let JoinRun { name, allow, own, command, agent, has_ended } = request;
        match (own, command) {
            (Some(run), Some(command)) => {
                return self.report_command(context, run, (&command, has_ended), apply);
            }
            (None, Some(command)) => {
                return self.start_command(context, (id, name, allow), (command, agent), apply);
            }
            (_, None) => {}
        }
        if let Some(run) = own {
            if self.owned_run(&context.subject, run)?.state != RunState::Active {
                return Err(Refusal::RunEnded(run));
            }
            return Ok(self.restart_idle_time(Digest::of(&run), run, limits::OWN_RUN_IDLE_MS));
        }
        let principal = context.subject.principal.as_ref().ok_or(Refusal::Unauthenticated)?;
        let key = Digest::of(&(context.subject.tenant()?, principal, &name));
        let run = if let Some(run) = self.shared_run(key)? {
            let own = self.lessor.run(run).and_then(|record| record.allow.as_ref());
            let is_wider = |scope: &&Scope| own.is_some_and(|own| own.iter().all(|it| !it.contains(scope)));
            if let Some(scope) = allow.iter().flatten().find(is_wider) {
                let detail = format!(
                    "{scope} is outside the `allow` list of {run}, which joining cannot widen; use another name, or end that run"
                );
                return Err(Refusal::Forbidden(detail.into()));
            }
            run
        } else {
            self.create_shared_run(context, (id, name, allow), BTreeMap::new(), apply)?;
            id
        };
        Ok(self.restart_idle_time(key, run, limits::JOINED_RUN_IDLE_MS))
    }

    /// Returns the active run that is shared under a key.
    pub(super) fn shared_run(&mut self, key: Digest) -> Result<Option<RunId>, Refusal> {
        let Some(run) = self.access.joined_run(key) else { return Ok(None) };
        if self.lessor.is_active(run) {
            return Ok(Some(run));
        }

        // A new run has seen nothing, so it would let the agent's stale write pass.
        self.access.evict_run_name(key);
        let detail = format!(
            "a restore has ended the shared run {run}; the next command starts one that has seen nothing, so read again before you write"
        );
        Err(Refusal::Forbidden(detail.into()))
    }

    pub(super) fn create_shared_run(
        &mut self,
        context: &RequestContext,
        (id, name, allow): NewRun,
        labels: BTreeMap<LabelKey, Reason>,
        apply: &mut ApplyContext,
    ) -> Result<(), Refusal> {
        let lifetime_ms = *limits::LIFETIME_MS.end();
        let request = RunRequest { id, name, labels, allow, authority: Authority::Write, lifetime_ms };
        let keyless = RequestContext::new(context.subject.clone(), context.wall, None);
        self.create_run(&keyless, request, apply).map(drop)
    }

    pub(super) fn restart_idle_time(&mut self, key: Digest, run: RunId, idle_ms: u64) -> Success {
        let idle_at_ms = self.log_ms.saturating_add(idle_ms);
        self.access.join_run(key, run, idle_at_ms, &mut self.deadlines);
        self.run_reply(run).map(done).expect("the run is active")
    }

    /// Ends runs by `end`, but keeps the shared names, so that the next command of each learns of it.
    pub(crate) fn keeping_run_names(&mut self, end: impl FnOnce(&mut Self)) {
        let names = self.access.run_names();
        end(self);
        self.access.restore_run_names(&names);
    }

    /// Frees the name of a run that has ended.
    pub(super) fn release_run_name(&mut self, run: RunId) {
        let Some(record) = self.lessor.run(run).filter(|_| self.access.has_joined_runs()) else {
            return;
        };
        let by_name = Digest::of(&(&record.tenant, &record.created_by, &record.name));
        for key in [by_name, Digest::of(&run)].into_iter().chain(command_runs::key_of(record)) {
            self.access.release_run_name(key, run, &mut self.deadlines);
        }
    }
}
