//! `ringfence serve`: runs one node in this process.
use crate::{config::Config, node};
use clap::Args;
use ringfence_cli::shared::failure::Failure;
use serde_json::json;
use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

/// Run one node until SIGTERM or SIGINT.
///
/// Every configuration key can also be set as an environment variable, such as RINGFENCE_API_LISTEN for
/// `api.listen`. Variables override the file, and options override both.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence serve --config node-1.toml --bootstrap  # first start of the first node
  ringfence serve --config node-2.toml")]
pub(crate) struct ServeArgs {
    /// Configuration file, in TOML.
    #[arg(long)]
    config: PathBuf,
    /// Initialize a new cluster from `cluster.initial`. Ignored if the node already belongs to a cluster.
    #[arg(long)]
    bootstrap: bool,
    /// Check the configuration, its files and the data directory, and exit. Safe while the node runs.
    #[arg(long)]
    check: bool,
    /// Stop when standard input ends.
    #[arg(long, hide = true)]
    until_end_of_input: bool,
    /// ID of this node. Overrides `node.id`.
    #[arg(long)]
    node_id: Option<u64>,
    /// Data directory. Overrides `node.data_dir`.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Listen address for clients. Overrides `api.listen`.
    #[arg(long)]
    api_listen: Option<SocketAddr>,
    /// Listen address for peers. Overrides `peer.listen`.
    #[arg(long)]
    peer_listen: Option<SocketAddr>,
    /// Address advertised to peers. Overrides `peer.advertise`.
    #[arg(long)]
    peer_advertise: Option<String>,
    /// Initial members, as comma-separated `ID=HOST:PORT`. Overrides `cluster.initial`.
    #[arg(long, value_delimiter = ',')]
    cluster_initial: Option<Vec<String>>,
}

impl ServeArgs {
    fn configuration(&self) -> Result<Config, Failure> {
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
        if let Some(path) = &self.data_dir {
            config.node.data_dir.clone_from(path);
        } else if self.check {
            super::unit::adopt_data_dir(&self.config, &mut config);
        }
        node::MembershipRecord::of(&self.config, &config)
            .expect_restore_in(&config.node.data_dir)
            .map_err(Failure::Usage)?;
        Ok(config)
    }
}

/// Runs the node until it receives a shutdown signal.
///
/// # Errors
/// Fails if the configuration is invalid or the node has a fatal error.
pub(crate) fn run(args: &ServeArgs) -> Result<ExitCode, Failure> {
    #[cfg(feature = "planted")]
    inject_bug()?;
    if args.check {
        let config = args.configuration()?;
        node::check(&config).map_err(|error| Failure::Usage(error.to_string()))?;
        let record = node::MembershipRecord::of(&args.config, &config);
        for warning in node::check_restart(&config, &record).map_err(Failure::Usage)? {
            ringfence_cli::shared::output::note(&format!("warning: {warning}"));
        }
        ringfence_cli::shared::output::line(&format!("{} is valid", args.config.display())).ok();
        return Ok(ExitCode::SUCCESS);
    }
    ringfence_process::service::begin()
        .map_err(|error| Failure::local("failed to install signal handlers", error))?;
    if args.until_end_of_input {
        std::thread::spawn(|| {
            std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).ok();
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)
        });
    }
    let config = args.configuration().map_err(Failure::permanent)?;
    let proxy = config.load_proxy().map_err(|error| Failure::Usage(error.to_string()))?;
    let _traces = ringfence_trace::init("ringfence", proxy.as_ref()).map_err(Failure::Usage)?;
    node::serve_from(Some(&args.config), config.clone(), args.bootstrap).map_err(|error| {
        let failure = Failure::Local(error.to_string());
        // A locked directory or a full disk can recover, and passes the check.
        let is_permanent = matches!(error, node::NodeError::Config(_))
            || (matches!(error, node::NodeError::Start(_)) && node::check(&config).is_err());
        if is_permanent { failure.permanent() } else { failure }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Enables the injected bug named in the environment, if any.
#[cfg(feature = "planted")]
fn inject_bug() -> Result<(), Failure> {
    use ringfence_protocol::planted;
    let injected = planted::plant_from_environment().map_err(|error| Failure::Usage(error.to_string()))?;
    if let Some(bug) = injected {
        tracing::warn!(bug = bug.name(), "injected bug enabled; this node deliberately violates a guarantee");
    }
    Ok(())
}
