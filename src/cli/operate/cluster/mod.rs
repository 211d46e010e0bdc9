//! `ringfence cluster`: administration commands for operators.
mod backup;
mod certs;
mod deployment;
pub(crate) mod keygen;
mod members;
mod ownership;
pub(crate) mod restore;

use clap::Subcommand;
use ringfence_cli::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    show::{Output, show},
};
use ringfence_protocol::Role;
use std::{path::PathBuf, process::ExitCode};

#[cfg(test)]
pub(crate) use certs::{NodeHosts, make};
pub(super) use deployment::staleness::stale_files;

/// Manage cluster membership, backups, keys and certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    Init(deployment::init::InitArgs),
    Issue(deployment::issue::IssueArgs),
    /// Show the members and the current leader.
    Status,
    Add(members::AddArgs),
    /// Remove a node, whether or not it is running. Its ID cannot be reused.
    Remove {
        /// ID of the node to remove.
        id: u64,
    },
    /// Transfer leadership to a node.
    Leader {
        /// ID of the new leader.
        id: u64,
    },
    /// Save a backup. The file appears only once it is complete and verified.
    Backup {
        /// Output file. An existing file is replaced. With --keep, the directory for the backups.
        file: PathBuf,
        /// Name the backup after the current time, and then delete all but the newest N in the directory.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        keep: Option<u16>,
    },
    Restore(restore::RestoreArgs),
    /// Generate a signing key.
    Keygen {
        /// Output file, which must not exist.
        file: PathBuf,
    },
    Certs(certs::CertsArgs),
}

/// Runs a `cluster` subcommand.
///
/// # Errors
/// Returns the subcommand's [`Failure`].
pub(crate) async fn run(
    command: ClusterCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Operator);
    match command {
        ClusterCommand::Init(args) => deployment::init::run(args, how),
        ClusterCommand::Issue(args) => deployment::issue::run(&args, how),
        ClusterCommand::Status => show(how, &target.client_with_any_role(Role::Operator)?.cluster().await?),
        ClusterCommand::Add(args) => members::add(args, &client()?, how).await,
        ClusterCommand::Remove { id } => members::remove(id, &client()?).await,
        ClusterCommand::Leader { id } => show(how, &client()?.move_leader(id).await?),
        ClusterCommand::Backup { file, keep: None } => {
            backup::run(&file, &client()?).await.map(|()| ExitCode::SUCCESS)
        }
        ClusterCommand::Backup { file, keep: Some(keep) } => {
            backup::rotate(&file, keep.into(), &client()?).await
        }
        ClusterCommand::Restore(args) => restore::run(&args),
        ClusterCommand::Keygen { file } => keygen::run(&file),
        ClusterCommand::Certs(args) => certs::run(&args),
    }
}
