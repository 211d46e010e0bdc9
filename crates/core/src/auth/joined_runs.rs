//! Runs that end once they are idle: those that the commands of one principal share by name, and those of one process.
use super::{RequestContext, done, runs::RunRequest};
use crate::{
    limits,
    outcome::{Refusal, Success},
    state::{ApplyContext, State, digest::Digest},
};
use alloc::{collections::BTreeMap, format};
use ringfence_protocol::{
    RunId, Scope,
    api::{Authority, JoinRun, RunState},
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
        let JoinRun { name, allow, own } = request;
        if let Some(run) = own {
            if self.owned_run(&context.subject, run)?.state != RunState::Active {
                return Err(Refusal::RunEnded(run));
            }
            return Ok(self.restart_idle_time(Digest::of(&run), run, limits::OWN_RUN_IDLE_MS));
        }
        let principal = context.subject.principal.as_ref().ok_or(Refusal::Unauthenticated)?;
        let key = Digest::of(&(context.subject.tenant()?, principal, &name));
        let run = if let Some(run) = self.access.joined_run(key) {
            // A new run has seen nothing, so it would let the agent's stale write pass.
            if self.lessor.run(run).is_none_or(|record| record.state != RunState::Active) {
                self.access.evict_run_name(key);
                let detail = format!(
                    "a restore has ended the shared run {run}; the next command starts one that has seen nothing, so read again before you write"
                );
                return Err(Refusal::Forbidden(detail.into()));
            }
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
            let (labels, lifetime_ms) = (BTreeMap::new(), *limits::LIFETIME_MS.end());
            let request = RunRequest { id, name, labels, allow, authority: Authority::Write, lifetime_ms };
            self.create_run(
                &RequestContext::new(context.subject.clone(), context.wall, None),
                request,
                apply,
            )?;
            id
        };
        Ok(self.restart_idle_time(key, run, limits::JOINED_RUN_IDLE_MS))
    }

    fn restart_idle_time(&mut self, key: Digest, run: RunId, idle_ms: u64) -> Success {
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
        for key in [Digest::of(&(&record.tenant, &record.created_by, &record.name)), Digest::of(&run)] {
            self.access.release_run_name(key, run, &mut self.deadlines);
        }
    }
}
