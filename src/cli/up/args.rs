//! The options of `ringfence up`.
use clap::Args;
use ringfence_cli::shared::{
    discovery::{DEFAULT_DIR, local_clusters},
    gateway_store,
    local::DEFAULT_CONFIG,
    output,
};
use std::path::{Path, PathBuf};

/// Run a local cluster, with one process per node, until interrupted.
///
/// Prints `ready` and the node URLs once a leader is elected. DIR/cluster.json then contains a token for each
/// role and the node PIDs. Reusing DIR restarts the same cluster, even after a crash.
///
/// A node that exits is reported but not restarted. If this process is killed with SIGKILL, the nodes keep
/// running; stop them using the PIDs in cluster.json.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence up
  ringfence up --port 0 --dir /tmp/try
  RINGFENCE_DIR=/tmp/try ringfence cluster status  # in another terminal, after `ready`")]
pub(crate) struct UpArgs {
    /// Number of nodes, 1 to 9; use an odd number. Default: 3, or the size of the existing cluster.
    #[arg(long)]
    pub(super) nodes: Option<u16>,
    /// Directory for the cluster's data, keys and logs. Reuse it to restart the same cluster.
    #[arg(long, default_value = DEFAULT_DIR)]
    pub(super) dir: PathBuf,
    /// API port of the first node, or 0 to pick free ports. Further nodes use consecutive ports, and peer
    /// ports are 100 higher. An existing cluster keeps its ports. Default: 7101.
    #[arg(long)]
    pub(super) port: Option<u16>,
    /// Keep the cluster's data at this level during an upgrade, so that the upgrade can be rolled back.
    /// Default: the newest level.
    #[arg(long, env = "RINGFENCE_CLUSTER_MAX_FEATURE_LEVEL", value_name = "LEVEL", value_parser = parse_level)]
    pub(super) max_feature_level: Option<u32>,
    /// Also run a gateway with this configuration file. `ringfence exec` then finds it in DIR. Default: without --dir,
    /// the nearest gateway.toml on which you have run `ringfence gateway add`.
    #[arg(long, value_name = "FILE")]
    pub(super) gateway: Option<PathBuf>,
    /// Also run a gateway in front of a sample store, which commands under `ringfence exec` reach at `notes.test`.
    #[arg(long, conflicts_with = "gateway")]
    pub(super) sample: bool,
    /// Run the cluster of `gateway add --global`.
    #[arg(long, hide = true)]
    pub(super) background: bool,
}

fn parse_level(text: &str) -> Result<u32, String> {
    let level = text.parse().map_err(|_| "expected a whole number")?;
    crate::config::check_max_feature_level(level).map(|()| level)
}

impl UpArgs {
    /// Selects the configuration of `gateway add`, and the cluster beside it. A cluster in another directory, such
    /// as that of a test, gets no real upstreams.
    pub(super) fn discover(&mut self) {
        if self.dir != Path::new(DEFAULT_DIR) {
            return;
        }
        if self.gateway.is_none() && !self.sample {
            let is_here = |file: &PathBuf| file.parent() == std::env::current_dir().ok().as_deref();
            self.gateway = gateway_store::nearest_config().filter(|file| !self.dir.exists() || is_here(file));
            if let Some(file) = &self.gateway {
                self.dir = file.with_file_name(DEFAULT_DIR);
                return output::note(&format!("The gateway uses {}.", file.display()));
            }
            if Path::new(DEFAULT_CONFIG).exists() {
                output::note(
                    "note: gateway.toml is not used, because `gateway add` did not write it at this path; if you trust it, add --gateway gateway.toml",
                );
            }
        }
        if let Some(other) = local_clusters().next().filter(|_| !self.dir.exists()) {
            output::note(&format!(
                "note: this is a new cluster; to start the one above, add --dir {}",
                other.display()
            ));
        }
    }
}
