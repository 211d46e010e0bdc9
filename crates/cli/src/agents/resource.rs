//! `ringfence resource`: inspects resources and converts names to resource IDs.
use super::past_holders;
use crate::access::audit::changes;
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output::escape,
    runs::show_named,
    show::{Output, Rows, columns, optional, print_result, wire_name},
};
use clap::Subcommand;
use ringfence_client::Call;
use ringfence_protocol::{
    OperationState, ResourceId, Role, Scope, Timestamp,
    api::{Holder, LatestWrites, ReportedWrite, Waiter},
    gateway::{ResourceReport, ResourceWrite, WriteRole},
};
use std::process::ExitCode;

/// The number of writes that `resource show` lists.
const LATEST_WRITES: usize = 10;

/// Inspect resources and convert names to resource IDs.
#[derive(Debug, Subcommand)]
pub(crate) enum ResourceCommand {
    /// Print the resource ID for any name, such as a path with spaces.
    Id {
        /// Name, with `/` between its segments.
        name: String,
    },
    /// Show the holders, waiters and latest writes of a resource, and the gateway writes that block it or were rejected.
    Show {
        /// ID of the resource to show.
        resource: ResourceId,
        /// Show the holders at this earlier time instead, such as 2027-01-05T12:00:00Z. Needs an auditor's token.
        #[arg(long, value_name = "TIME", value_parser = past_holders::time)]
        at: Option<Timestamp>,
    },
}

pub(crate) async fn run(
    command: ResourceCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    match command {
        ResourceCommand::Show { resource, at: Some(at) } => {
            past_holders::run(&resource, at, target, how).await
        }
        ResourceCommand::Show { resource, at: None } => {
            let read = Call::get(format!("/v1/resources/{resource}?latest_writes={LATEST_WRITES}"));
            show_named::<ResourceReport>(target, how, &target.client(Role::Orchestrator)?.ask(read).await?)
                .await
        }
        ResourceCommand::Id { name } => {
            let id = Scope::from_name(&name).map_err(|error| Failure::Usage(error.explain(&name)))?;
            print_result(how, &serde_json::json!({"resource": id}), || id.to_string())
                .map(|()| ExitCode::SUCCESS)
        }
    }
}

/// Describes a gateway write in one line.
fn explain(write: &ResourceWrite) -> String {
    let ResourceWrite { role, operation, state, resource, action, requested_at, .. } = write;
    let request = write.request.clone().unwrap_or_else(|| format!("{action} {resource}"));
    let detail = write.detail.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
    let end = match (role, state, write.settles_at) {
        (WriteRole::Blocking, _, Some(at)) => format!("; it settles at {at}"),
        (WriteRole::Blocking, OperationState::Unknown | OperationState::Succeeded, None) => {
            "; check the upstream and run `ringfence op resolve`".to_owned()
        }
        (WriteRole::Settled, ..) => "; it holds back only its own retry".to_owned(),
        _ => String::new(),
    };
    let (role, run) = (wire_name(role), optional(write.run.as_ref()));
    escape(&format!("{role}: {operation} ({state}), {request} by {run} at {requested_at}{detail}{end}"))
}

fn write_row(write: &ReportedWrite) -> Vec<String> {
    let fields = || Vec::from_iter(write.changed_fields.iter().map(ToString::to_string)).join(", ");
    let change = write.change.as_ref().map_or_else(fields, changes::of_change);
    vec![
        write.at.to_string(),
        optional(write.job.as_ref()),
        optional(write.run.as_ref()),
        optional(write.action.as_ref()),
        if change.is_empty() { optional(write.operation.as_ref()) } else { change },
    ]
}

/// Lists the writes, and says where the others are.
fn latest_writes(resource: &ResourceId, writes: &LatestWrites) -> String {
    let table = if writes.items.is_empty() {
        "No write was found.".to_owned()
    } else {
        columns(
            &["WRITTEN AT", "JOB", "RUN", "ACTION", "CHANGE"],
            writes.items.iter().map(write_row).collect(),
        )
    };
    let older = writes.is_truncated.then(|| {
        format!("For older writes, run `ringfence audit list --resource {resource} --event target.receipt`.")
    });
    let literal = resource.as_str().replace('\'', "''");
    let people = format!(
        "People's edits are only in the service's database: SELECT * FROM ringfence.edits_of('{literal}');"
    );
    Vec::from_iter([format!("\n{table}")].into_iter().chain(older).chain([people])).join("\n")
}

impl Rows for ResourceReport {
    fn header() -> &'static [&'static str] {
        &["SCOPE", "MODE", "RUN", "LEASE", "POSITION", "FENCE", "EXPIRES IN MS", "PURPOSE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let holder = |holder: &Holder| {
            vec![
                holder.scope.to_string(),
                holder.mode.to_string(),
                holder.run.to_string(),
                holder.lease.to_string(),
                "held".to_owned(),
                holder.fence.to_string(),
                holder.expires_in_ms.to_string(),
                optional(holder.purpose.as_ref()),
            ]
        };
        let waiter = |waiter: &Waiter| {
            let (scope, mode) = (waiter.scope.to_string(), waiter.mode.to_string());
            let (run, lease, position) =
                (waiter.run.to_string(), waiter.lease.to_string(), waiter.position.to_string());
            let none = || "-".to_owned();
            vec![scope, mode, run, lease, position, none(), none(), none()]
        };
        self.leases.holders.iter().map(holder).chain(self.leases.waiting.iter().map(waiter)).collect()
    }

    fn footer(&self) -> Option<String> {
        let holders = if self.leases.holders.is_empty() { "no holders; " } else { "" };
        let fence = format!("{holders}highest known fence: {}", optional(self.leases.highest_fence.as_ref()));
        let latest = self.latest_writes.iter().map(|writes| latest_writes(&self.leases.resource, writes));
        Some(
            std::iter::once(fence)
                .chain(self.writes.iter().map(explain))
                .chain(latest)
                .collect::<Vec<_>>()
                .join("\n"),
        )
    }
}
