//! The run that an agent's commands use one after another, so that each is checked against the reads of the earlier ones.
//!
//! Two commands never use it at once, because the gateway could not protect them from each other, and their leases
//! would not conflict. The run's label [`JoinRun::COMMAND_LABEL`] names the current one.
use super::{RequestContext, done, runs::NewRun};
use crate::{
    lease::lessor::records::RunRecord,
    limits,
    outcome::{Refusal, Success},
    state::{ApplyContext, State, digest::Digest},
};
use alloc::collections::{BTreeMap, BTreeSet};
use ringfence_protocol::{
    Principal, Reason, RunId, Scope, Tenant,
    api::{JoinRun, RunState},
    gateway::{AGENT_BY_NAME, AGENT_LABEL},
    name::LabelKey,
};

/// Commands share a run only if they have the same permissions, in any order.
fn key(owner: (&Tenant, &Principal), agent: &Reason, name: &Reason, allow: Option<&[Scope]>) -> Digest {
    let name = (agent.as_str() == AGENT_BY_NAME).then_some(name);
    Digest::of(&(JoinRun::COMMAND_LABEL, owner, agent, name, allow.map(BTreeSet::from_iter)))
}

/// Returns the key under which commands would share a run.
pub(super) fn key_of(record: &RunRecord) -> Option<Digest> {
    let (_, agent) = record.labels.iter().find(|(key, _)| key.as_str() == AGENT_LABEL)?;
    Some(key((&record.tenant, &record.created_by), agent, &record.name, record.allow.as_deref()))
}

fn label(name: &str) -> LabelKey {
    name.parse().expect("the name is a label's")
}

impl State {
    /// Returns the ID of the command that uses an active run, or [`JoinRun::NO_COMMAND`].
    #[must_use]
    pub fn command_of(&self, run: RunId) -> Option<&str> {
        let record = self.lessor.run(run).filter(|record| record.state == RunState::Active)?;
        JoinRun::command_in(&record.labels)
    }

    /// Returns the agent's run, and gives it to the command unless another one uses it.
    pub(super) fn start_command(
        &mut self,
        context: &RequestContext,
        (id, name, allow): NewRun,
        (command, agent): (Reason, Option<Reason>),
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let principal = context.subject.principal.as_ref().ok_or(Refusal::Unauthenticated)?;
        let agent = agent.unwrap_or_else(|| Reason::shortened(AGENT_BY_NAME));
        let key = key((context.subject.tenant()?, principal), &agent, &name, allow.as_deref());

        if let Some(run) = self.shared_run(key)? {
            if self.is_used_by_another(key, run, &command) {
                return Ok(self.run_reply(run).map(done).expect("the run is active"));
            }
            self.end_unless_reusable(run, apply);
        }

        let run = self.access.joined_run(key).unwrap_or(id);
        if run == id {
            let labels = BTreeMap::from([(label(AGENT_LABEL), agent)]);
            self.create_shared_run(context, (id, name, allow), labels, apply)?;
        }
        self.lessor.label_run(run, label(JoinRun::COMMAND_LABEL), command);
        Ok(self.restart_idle_time(key, run, limits::JOINED_RUN_IDLE_MS))
    }

    /// Records that a command still runs, or has ended. A command that has lost its run to another changes nothing.
    pub(super) fn report_command(
        &mut self,
        context: &RequestContext,
        run: RunId,
        (command, has_ended): (&Reason, bool),
        apply: &mut ApplyContext,
    ) -> Result<Success, Refusal> {
        let record = self.owned_run(&context.subject, run)?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        let is_current = JoinRun::command_in(&record.labels) == Some(command.as_str());
        let key = key_of(record).filter(|key| is_current && self.access.joined_run(*key) == Some(run));

        if let Some(key) = key {
            self.restart_idle_time(key, run, limits::JOINED_RUN_IDLE_MS);
            if has_ended {
                self.lessor.label_run(
                    run,
                    label(JoinRun::COMMAND_LABEL),
                    Reason::shortened(JoinRun::NO_COMMAND),
                );
                self.end_unless_reusable(run, apply);
            }
        }
        Ok(self.run_reply(run).map(done).expect("the run was just looked up"))
    }

    fn is_used_by_another(&self, key: Digest, run: RunId, command: &Reason) -> bool {
        let current = self.lessor.run(run).and_then(|record| JoinRun::command_in(&record.labels));
        let reported_ms =
            self.access.run_idle_at_ms(key).unwrap_or(0).saturating_sub(limits::JOINED_RUN_IDLE_MS);
        current.is_some_and(|id| id != JoinRun::NO_COMMAND && id != command.as_str())
            && self.log_ms < reported_ms.saturating_add(limits::COMMAND_SILENCE_MS)
    }

    /// Ends a run that the next command must not inherit.
    ///
    /// A lease that a command has left behind would not exclude the next one, and neither would its lock delay. A lost
    /// lease would make the gateway reject that command's writes.
    fn end_unless_reusable(&mut self, run: RunId, apply: &mut ApplyContext) {
        let Some(record) = self.lessor.run(run) else { return };
        let has_lease =
            record.leases.iter().chain(record.waiting.iter()).any(|lease| !self.lessor.is_automatic(*lease));
        let age_ms = limits::LIFETIME_MS.end().saturating_sub(record.deadline_ms.saturating_sub(self.log_ms));

        let reason = if has_lease || self.gateway.run_histories().has_losses(run) {
            "a command did not release its lease"
        } else if age_ms >= limits::MAX_COMMAND_RUN_AGE_MS {
            "the next command could outlast the run"
        } else {
            return;
        };
        self.terminate_run(run, RunState::Ended, Some(&Reason::shortened(reason)), apply);
    }
}
