//! `ringfence cluster`: administration commands for operators.
mod backup;
mod certs;
pub(super) mod keygen;
mod members;
pub(super) mod restore;

use super::{
    connection::ConnectionArgs,
    failure::Failure,
    show::{Output, show},
};
use clap::Subcommand;
use ringfence_protocol::Role;
use std::{path::PathBuf, process::ExitCode};

#[cfg(test)]
pub(crate) use certs::{NodeHosts, make};

/// Manage cluster membership, backups, keys and certificates.
#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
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
        /// Output file. An existing file is replaced.
        file: PathBuf,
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
pub(super) async fn run(
    command: ClusterCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Operator);
    match command {
        ClusterCommand::Status => show(how, &client()?.cluster().await?),
        ClusterCommand::Add(args) => members::add(args, &client()?, how).await,
        ClusterCommand::Remove { id } => members::remove(id, &client()?).await,
        ClusterCommand::Leader { id } => show(how, &client()?.move_leader(id).await?),
        ClusterCommand::Backup { file } => backup::run(&file, &client()?).await,
        ClusterCommand::Restore(args) => restore::run(&args),
        ClusterCommand::Keygen { file } => keygen::run(&file),
        ClusterCommand::Certs(args) => certs::run(&args),
    }
}
