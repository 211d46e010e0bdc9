//! `ringfence cluster add` and `remove`.
use crate::clock;
use clap::Args;
use ringfence_cli::shared::{
    failure::Failure,
    output,
    show::{Output, show},
};
use ringfence_client::Client;
use ringfence_protocol::api::AddMember;
use std::{process::ExitCode, time::Duration};

/// Maximum time to wait for a new node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Add a node, and wait until it catches up and becomes a voter.
///
/// Start the node first, with an empty data directory and the same `cluster.name`, operator token and signing
/// keys as the other members. Its `cluster.initial` may be empty. Run the command again to continue after an
/// interruption.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence serve --config node-4.toml &
  ringfence cluster add 4 10.0.0.4:7201")]
pub(crate) struct AddArgs {
    /// ID of the node (`node.id`). A new node needs an ID that this cluster has never used.
    id: u64,
    /// Peer address of the node: its `peer.advertise`, or else its `peer.listen`.
    #[arg(value_name = "HOST:PORT")]
    peer: String,
    /// Add the node as a non-voting learner.
    #[arg(long)]
    learner: bool,
}

pub(super) async fn add(args: AddArgs, client: &Client, how: Output) -> Result<ExitCode, Failure> {
    let AddArgs { id, peer, learner } = args;
    let request = AddMember { id, peer, learner };
    let started = clock::monotonic();
    loop {
        let response = client.add_member(&request).await?;
        if response.body.voter || learner {
            return show(how, &client.cluster().await?);
        }
        if started.elapsed() > CATCH_UP_TIMEOUT {
            return Err(Failure::Local(format!(
                "node {id} joined as a learner but has not caught up; run the command again to \
                 keep waiting"
            )));
        }
        let lag = response.body.lag.map_or_else(String::new, |lag| format!(": {lag} entries behind"));
        output::note(&format!("node {id} is catching up{lag}"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn remove(id: u64, client: &Client) -> Result<ExitCode, Failure> {
    client.remove_member(id).await?;
    output::note(&format!("removed node {id}; stop it if it is still running, and do not reuse its ID"));
    Ok(ExitCode::SUCCESS)
}
