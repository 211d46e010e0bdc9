//! `ringfence down`
use clap::Args;
use ringfence_cli::shared::{
    connection::ConnectionArgs, discovery::DEFAULT_DIR, failure::Failure, gateway_store, global::Global,
    local::CLUSTER_FILE, output, pid_file,
};
use ringfence_process::lock::{DirectoryLock, LockError};
use std::process::ExitCode;

/// Stop the nearest local cluster and its gateway, or else those of `gateway add --global`.
///
/// Waits for the writes in progress, and keeps all data. The next command that needs the global cluster starts it again.
#[derive(Debug, Args)]
pub(crate) struct DownArgs {}

pub(crate) fn run(target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let failed = |error| Failure::local("failed to stop the cluster", error);
    let local = target.dir.as_ref().filter(|_| !target.is_global);
    if !target.url.is_empty() || local.is_some_and(|dir| !dir.join(CLUSTER_FILE).exists()) {
        return Err(Failure::Usage("`down` stops only a cluster of `ringfence up` or `gateway add --global`; unset --url and RINGFENCE_URL, and name its directory with --cluster-dir".to_owned()));
    }

    let (was_running, dir) = if let Some(dir) = local {
        let stopped = pid_file::find(dir).map(pid_file::Running::stop).transpose().map_err(failed)?;
        if stopped.is_none() && matches!(DirectoryLock::acquire(dir), Err(LockError::InUse { .. })) {
            return Err(Failure::Local(format!(
                "`ringfence up` runs in {}, but has no PID file there; stop it with Ctrl-C",
                dir.display()
            )));
        }
        (stopped.is_some(), dir.clone())
    } else if let Some(file) = gateway_store::nearest_config().filter(|_| !target.is_global) {
        (false, file.with_file_name(DEFAULT_DIR))
    } else {
        let global = Global::paths()?;
        (global.stop().map_err(failed)?, global.dir)
    };

    let result = if was_running { "Stopped the cluster" } else { "No `ringfence up` is running" };
    output::line(&format!("{result} in {}.", dir.display())).map_err(Failure::of_output)?;
    Ok(ExitCode::SUCCESS)
}
