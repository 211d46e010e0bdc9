//! `ringfence resource`: inspects resources and converts names to resource IDs.
use crate::cli::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    show::{Output, print_result, show},
};
use clap::Subcommand;
use ringfence_protocol::{ResourceId, Role, Scope};
use std::process::ExitCode;

/// Inspect resources and convert names to resource IDs.
#[derive(Debug, Subcommand)]
pub(crate) enum ResourceCommand {
    /// Print the resource ID for any name, such as a path with spaces.
    Id {
        /// Name, with `/` between its segments.
        name: String,
    },
    /// Show the holders and waiters of a resource.
    Show {
        /// ID of the resource to show.
        resource: ResourceId,
    },
}

pub(crate) async fn run(
    command: ResourceCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    match command {
        ResourceCommand::Show { resource } => {
            show(how, &target.client(Role::Orchestrator)?.resource(&resource).await?)
        }
        ResourceCommand::Id { name } => {
            let id = Scope::from_name(&name).map_err(|error| Failure::Usage(error.to_string()))?;
            print_result(how, &serde_json::json!({"resource": id}), || id.to_string())
                .map(|()| ExitCode::SUCCESS)
        }
    }
}
