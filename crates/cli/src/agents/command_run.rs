//! The run of a command, which is its own or a shared one.
use super::{
    own_run::{end, keep},
    shared_run::SharedRun,
};
use ringfence_client::Client;
use ringfence_protocol::api::Run;

/// The run in which a command works, unless its caller already had one.
pub(super) enum CommandRun {
    /// Ends with the command.
    Own(Run),
    /// Passes to the agent's next command.
    Shared(SharedRun),
    /// Is also used by any other command with the same `--join`.
    Joined(Run),
}

impl CommandRun {
    pub(super) const fn run(&self) -> &Run {
        match self {
            Self::Own(run) | Self::Joined(run) | Self::Shared(SharedRun { run, .. }) => run,
        }
    }

    pub(super) async fn keep(&self, client: &Client) -> ! {
        match self {
            Self::Own(run) => keep(client, run, false).await,
            Self::Shared(shared) => shared.keep(client).await,
            Self::Joined(run) => keep(client, run, true).await,
        }
    }

    pub(super) async fn leave(&self, client: &Client) {
        match self {
            Self::Own(run) => end(client, run).await,
            Self::Shared(shared) => shared.leave(client).await,
            Self::Joined(_) => {}
        }
    }
}
