//! `ringfence plan`: finds conflicts between jobs.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::{document::read, scope::note_parents},
    runs::show_named,
    show::{Output, Rows, columns},
};
use clap::Args;
use ringfence_protocol::{
    Role,
    api::{BlockedJob, JobConflict, Plan, Planned},
};
use std::{path::PathBuf, process::ExitCode};

/// Exit code if any job is blocked.
const CONFLICT: u8 = 3;

/// Find jobs that conflict with each other or with active leases. Changes nothing.
#[derive(Debug, Args)]
#[command(after_help = "The file lists `jobs`, each with a `name` and a `write_set`, as in `POST /v1/plan`:
  jobs:
    - name: rotate-token
      write_set:
        - { scope: secret/payments-token, mode: exclusive }
    - name: publish-config
      write_set:
        - { scope: config/payments, mode: exclusive, actions: [update] }
        - { scope: secret/payments-token, mode: shared }
        - { reads_default_of: defaults/payments }

Jobs in the same wave can run in parallel. The first wave can start now.
Exit codes: 0 all jobs can start now; 3 jobs conflict with each other or with active leases.")]
pub(crate) struct PlanArgs {
    /// Jobs file, in YAML or JSON; `-` for standard input.
    file: PathBuf,
    /// Ignore active leases and compare the jobs only with each other.
    #[arg(long)]
    no_live: bool,
}

pub(crate) async fn run(args: PlanArgs, target: &ConnectionArgs, how: Output) -> Result<ExitCode, Failure> {
    let mut plan: Plan = read(&args.file)?;
    note_parents(
        plan.jobs.iter().flat_map(|job| &job.write_set).map(ringfence_protocol::api::JobEntry::scope),
    );
    plan.against_live &= !args.no_live;
    let response = target.client(Role::Orchestrator)?.plan(&plan).await?;
    let done = show_named(target, how, &response).await?;
    Ok(if is_free(&response.body) { done } else { ExitCode::from(CONFLICT) })
}

/// Returns whether all jobs can start now.
fn is_free(planned: &Planned) -> bool {
    // The waves reflect all conflicts, even if the conflict list is truncated.
    planned.blocked.is_empty() && planned.waves.len() < 2
}

impl Rows for Planned {
    fn header() -> &'static [&'static str] {
        &["WAVE", "JOB"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let waves = self.waves.iter().zip(1..);
        waves
            .flat_map(|(jobs, wave)| jobs.iter().map(move |job| vec![wave.to_string(), job.to_string()]))
            .collect()
    }

    fn footer(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.conflicts.is_empty() {
            let rows = self.conflicts.iter().map(conflict_row).collect();
            parts.push(columns(&["CONFLICT", "BETWEEN", "AND", "SCOPE", "BLOCKING"], rows));
        }
        if self.conflicts_truncated {
            parts.push("(more conflicts are not shown; the waves account for all of them)".to_owned());
        }
        if !self.blocked.is_empty() {
            let rows = self.blocked.iter().flat_map(blocked_rows).collect();
            parts.push(columns(&["BLOCKED", "BY LEASE", "HELD", "EXPIRES IN MS", "RUN"], rows));
        }
        if self.blocked.iter().any(|blocked| blocked.by_truncated) {
            parts.push("(more blocking leases are not shown)".to_owned());
        }
        (!parts.is_empty()).then(|| format!("\n{}", parts.join("\n\n")))
    }
}

fn conflict_row(conflict: &JobConflict) -> Vec<String> {
    let [first, second] = conflict.between.each_ref().map(|job| job.0.to_string());
    let blocking = if conflict.blocking { "yes" } else { "no" };
    let kind = conflict.kind.as_str().to_owned();
    vec![kind, first, second, conflict.scope.to_string(), blocking.to_owned()]
}

fn blocked_rows(blocked: &BlockedJob) -> impl Iterator<Item = Vec<String>> {
    blocked.by.iter().map(|by| {
        vec![
            blocked.job.to_string(),
            by.lease.to_string(),
            format!("{}:{}", by.scope, by.mode),
            by.expires_in_ms.to_string(),
            by.run.to_string(),
        ]
    })
}
