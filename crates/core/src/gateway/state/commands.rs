//! The runs in which the commands of one agent work. An agent has several only if its commands have overlapped.
use crate::{
    collections::{OrdMap, OrdSet},
    stored::digest::Digest,
};
use ringfence_protocol::RunId;
use serde::{Deserialize, Serialize};

/// The latest command of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command {
    /// The key under which the agent's commands share their first run.
    pub(crate) agent: Digest,
    /// The version of [`Changes`](super::changes::Changes) at its start. Earlier reads and writes have lower ones.
    pub(crate) start_version: u64,
    pub(crate) has_ended: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Commands {
    runs: OrdMap<RunId, Command>,
    by_agent: OrdMap<Digest, OrdSet<RunId>>,
}

impl Commands {
    pub(crate) fn of(&self, run: RunId) -> Option<Command> {
        self.runs.get(&run).copied()
    }

    /// Returns the version at the start of a run's command, or 0 if the whole run is one.
    pub(crate) fn start_version(&self, run: RunId) -> u64 {
        self.of(run).map_or(0, |command| command.start_version)
    }

    /// Returns the runs of an agent, oldest first.
    pub(crate) fn runs_of(&self, agent: Digest) -> impl Iterator<Item = RunId> {
        self.by_agent.get(&agent).into_iter().flat_map(|runs| runs.iter().copied())
    }

    /// Returns the other runs of a run's agent.
    pub(crate) fn siblings(&self, run: RunId) -> impl Iterator<Item = (RunId, Command)> {
        let runs = self.of(run).into_iter().flat_map(|command| self.runs_of(command.agent));
        runs.filter(move |other| *other != run).filter_map(|other| Some((other, self.of(other)?)))
    }

    pub(crate) fn have_same_agent(&self, run: RunId, other: RunId) -> bool {
        run == other || self.of(run).zip(self.of(other)).is_some_and(|(one, two)| one.agent == two.agent)
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = RunId> {
        self.runs.iter().map(|(run, _)| *run)
    }

    pub(crate) fn start(&mut self, run: RunId, agent: Digest, start_version: u64) {
        self.runs.insert(run, Command { agent, start_version, has_ended: false });
        self.by_agent.get_or_default(&agent).insert(run);
    }

    pub(crate) fn end(&mut self, run: RunId) {
        if let Some(command) = self.runs.get_mut(&run) {
            command.has_ended = true;
        }
    }

    pub(super) fn remove_run(&mut self, run: RunId) {
        let Some(Command { agent, .. }) = self.runs.remove(&run) else { return };
        let runs = self.by_agent.get_or_default(&agent);
        runs.remove(&run);
        if runs.is_empty() {
            self.by_agent.remove(&agent);
        }
    }
}
