//! `ringfence plan`: which jobs of a file get in each other's way.
use super::{
    failure::Failure,
    input::{document::read, scope::note_parents},
    show::{Output, Rows, columns, show},
    target::Target,
};
use clap::Args;
use ringfence_protocol::{
    Role,
    body::{BlockedJob, JobConflict, Plan, Planned},
};
use std::{path::PathBuf, process::ExitCode};

/// The exit code where something is in some job's way.
const CONFLICT: u8 = 3;

/// Ask which jobs would get in each other's way, and which live leases are in theirs; nothing is changed.
#[derive(Debug, Args)]
#[command(
    after_help = "The file has `jobs`, each with a `name` and a `write_set`, as `POST /v1/plan` takes them:
  jobs:
    - name: rotate-token
      write_set:
        - { scope: secret/payments-token, mode: exclusive }
    - name: publish-config
      write_set:
        - { scope: config/payments, mode: exclusive, actions: [update] }
        - { scope: secret/payments-token, mode: shared }
        - { reads_default_of: defaults/payments }

Jobs of one wave can run side by side; those of the first can start now.
Exit codes: 0 all can start now, side by side; 3 jobs are in each other's way, or live leases are in theirs."
)]
pub(crate) struct PlanArgs {
    /// YAML, or JSON where its name ends in `.json`; `-` for YAML or JSON from standard input.
    file: PathBuf,
    /// Compare the jobs with each other only.
    #[arg(long)]
    no_live: bool,
}

pub(crate) async fn run(args: PlanArgs, target: &Target, how: Output) -> Result<ExitCode, Failure> {
    let mut plan: Plan = read(&args.file)?;
    note_parents(
        plan.jobs.iter().flat_map(|job| &job.write_set).map(ringfence_protocol::body::JobEntry::scope),
    );
    plan.against_live &= !args.no_live;
    let answer = target.client(Role::Orchestrator)?.plan(&plan).await?;
    let done = show(how, &answer)?;
    Ok(if is_free(&answer.body) { done } else { ExitCode::from(CONFLICT) })
}

/// Whether nothing is in any job's way.
fn is_free(planned: &Planned) -> bool {
    // Conflicts that aren't listed show in the waves all the same.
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

    fn below(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.conflicts.is_empty() {
            let rows = self.conflicts.iter().map(conflict_row).collect();
            parts.push(columns(&["CONFLICT", "BETWEEN", "AND", "SCOPE", "BLOCKING"], rows));
        }
        if self.conflicts_truncated {
            parts.push("(there are more conflicts; the waves heed them all)".to_owned());
        }
        if !self.blocked.is_empty() {
            let rows = self.blocked.iter().flat_map(blocked_rows).collect();
            parts.push(columns(&["BLOCKED", "BY LEASE", "RUN", "HELD", "EXPIRES IN MS"], rows));
        }
        if self.blocked.iter().any(|blocked| blocked.by_truncated) {
            parts.push("(there are more leases in the way)".to_owned());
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
            by.run.to_string(),
            format!("{}:{}", by.scope, by.mode),
            by.expires_in_ms.to_string(),
        ]
    })
}
