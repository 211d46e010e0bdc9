//! `ringfence serve`: one node as this process.
use super::failure::Failure;
use crate::{config::Config, node};
use clap::Args;
use serde_json::json;
use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

/// Run one node, until SIGTERM or SIGINT.
///
/// Every key of the configuration can also be given as a variable (RINGFENCE_API_LISTEN is `api.listen`), which wins over
/// the file; the options below win over both.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence serve --config node-1.toml --bootstrap     the first node, the first time
  ringfence serve --config node-2.toml")]
pub(super) struct ServeArgs {
    /// The node's configuration, TOML.
    #[arg(long)]
    config: PathBuf,
    /// Begin a cluster with `cluster.initial`, unless the node is part of one.
    #[arg(long)]
    bootstrap: bool,
    /// `node.id`
    #[arg(long)]
    node_id: Option<u64>,
    /// `node.data_dir`
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// `api.listen`
    #[arg(long)]
    api_listen: Option<SocketAddr>,
    /// `peer.listen`
    #[arg(long)]
    peer_listen: Option<SocketAddr>,
    /// `peer.advertise`
    #[arg(long)]
    peer_advertise: Option<String>,
    /// `cluster.initial`: `ID=HOST:PORT`, comma-separated
    #[arg(long, value_delimiter = ',')]
    cluster_initial: Option<Vec<String>>,
}

impl ServeArgs {
    fn configuration(self) -> Result<(Config, bool), Failure> {
        let unusable = |error: crate::config::ConfigError| Failure::Usage(error.to_string());
        if std::env::var_os("RINGFENCE_DATA_DIR").is_some() {
            tracing::warn!(
                "RINGFENCE_DATA_DIR is ignored; the variable for node.data_dir is RINGFENCE_NODE_DATA_DIR"
            );
        }
        let flags = vec![
            ("node.id", json!(self.node_id)),
            ("node.data_dir", json!(self.data_dir.as_ref().map(|path| path.to_string_lossy()))),
            ("api.listen", json!(self.api_listen)),
            ("peer.listen", json!(self.peer_listen)),
            ("peer.advertise", json!(self.peer_advertise)),
            ("cluster.initial", json!(self.cluster_initial)),
        ];
        let mut config = Config::load_with(&self.config, flags).map_err(unusable)?;
        // A path on the command line is relative to the working directory, not to the file.
        if let Some(path) = self.data_dir {
            config.node.data_dir = path;
        }
        Ok((config, self.bootstrap))
    }
}

/// Runs until asked to stop.
///
/// # Errors
/// Where the configuration is none, or the node can't go on.
pub(super) fn run(args: ServeArgs) -> Result<ExitCode, Failure> {
    #[cfg(feature = "planted")]
    plant_bug()?;
    let (config, bootstrap) = args.configuration()?;
    node::serve(config, bootstrap).map_err(|error| Failure::Local(error.to_string()))?;
    Ok(ExitCode::SUCCESS)
}

/// Gives the node the bug that the environment names, if it names one.
#[cfg(feature = "planted")]
fn plant_bug() -> Result<(), Failure> {
    use ringfence_protocol::planted;
    let planted = planted::plant_from_environment().map_err(|error| Failure::Usage(error.to_string()))?;
    if let Some(bug) = planted {
        tracing::warn!(bug = bug.name(), "this node breaks a promise on purpose");
    }
    Ok(())
}
