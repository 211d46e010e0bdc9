//! The run that an agent's commands use one after another, so that each is checked against the reads of the earlier ones.
//!
//! Two commands never use it at once, because the gateway could not protect them from each other, and their leases
//! would not conflict. The run's label [`JoinRun::COMMAND_LABEL`] names the current one. A command that finds it busy
//! gets a further run of the agent, which later such commands reuse. All of these share their reads and budgets.
use super::{RequestContext, done, runs::NewRun};
use crate::{
    lease::lessor::records::RunRecord,
    limits,
    outcome::{Refusal, Success},
    state::{ApplyContext, State, digest::Digest},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    vec::Vec,
};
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

    /// Gives a command a run of its agent that no other command uses.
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

        let first = self.shared_run(key)?;
        let busy = first.filter(|run| self.is_used_by_another(key, *run, &command));
        if let Some(run) = busy.filter(|_| !self.features().shares_parallel_commands()) {
            return Ok(self.run_reply(run).map(done).expect("the run is active"));
        }

        // A retried request, or the successor of a killed command, must get the run that its ID has already.
        let further: Vec<_> =
            self.gateway.commands().runs_of(key).filter(|run| Some(*run) != first).collect();
        let own = further.iter().copied().find(|run| self.command_of(*run) == Some(command.as_str()));
        let is_further = own.is_some() || busy.is_some();
        let is_free = |run: &RunId| !self.is_used_by_another(Digest::of(run), *run, &command);
        let found = if is_further { own.or_else(|| further.iter().copied().find(is_free)) } else { first };
        if is_further && found.is_none() && further.len() + 1 >= limits::MAX_COMMANDS_PER_AGENT {
            let detail = format!(
                "{} commands of this agent are running; wait for one to end, or give this one another name",
                limits::MAX_COMMANDS_PER_AGENT
            );
            return Err(Refusal::Forbidden(detail.into()));
        }

        if let Some(run) = found {
            self.end_unless_reusable(run, apply);
        }
        let run = found.filter(|run| self.lessor.is_active(*run)).unwrap_or(id);
        if run == id {
            let labels = BTreeMap::from([(label(AGENT_LABEL), agent)]);
            self.create_shared_run(context, (id, name, allow), labels, apply)?;
        }
        self.lessor.label_run(run, label(JoinRun::COMMAND_LABEL), command);
        if self.features().shares_parallel_commands() {
            self.record_command_start(key, run, busy);
        }
        let name = if is_further { Digest::of(&run) } else { key };
        Ok(self.restart_idle_time(name, run, limits::JOINED_RUN_IDLE_MS))
    }

    /// `busy` is the agent's first run, if another command uses it.
    fn record_command_start(&mut self, agent: Digest, run: RunId, busy: Option<RunId>) {
        // That command may have started before the cluster recorded starts.
        if let Some(first) = busy.filter(|first| self.gateway.commands().of(*first).is_none()) {
            self.gateway.commands_mut().start(first, agent, 1);
        }

        let version = self.gateway.changes_mut().advance();
        self.gateway.commands_mut().start(run, agent, version);
        self.inherit_positions(run);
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
        let further = self.gateway.commands().of(run).map(|_| Digest::of(&run));
        let mut keys = key_of(record).into_iter().chain(further);
        let key = keys.find(|key| is_current && self.access.joined_run(*key) == Some(run));

        if let Some(key) = key {
            self.restart_idle_time(key, run, limits::JOINED_RUN_IDLE_MS);
            if has_ended {
                self.gateway.commands_mut().end(run);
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
