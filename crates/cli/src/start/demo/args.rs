//! The options of `ringfence demo`.
use clap::Args;
use std::path::PathBuf;

/// Demonstrate a takeover, a collision and its undo, a leader failure, a lost response and an approval.
///
/// Starts a local cluster, a guarded service and a gateway, prints each step with its result, and ends with one
/// verdict per scenario. Exits with 0 only if all scenarios pass.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence demo
  ringfence demo --verbose  # also print the requests and responses
  ringfence demo --keep     # leave the cluster and the target running")]
pub(crate) struct DemoArgs {
    /// Also print each HTTP request and response, and the checks behind each verdict.
    #[arg(long, short)]
    pub(super) verbose: bool,
    /// Leave the cluster, the target and some agents running, and print a link to the console.
    #[arg(long)]
    pub(super) keep: bool,
    /// Directory for data and logs. Default: a temporary directory.
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
    /// Executable with the options and API of `examples/notification-policy`. Default: a built-in target.
    #[arg(long)]
    pub(super) target_bin: Option<PathBuf>,
}
