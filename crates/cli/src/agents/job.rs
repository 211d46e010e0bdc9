//! `ringfence job`: assigns, continues, inspects, resolves and cancels jobs.
use super::wait_notice;
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    input::{flags::duration_ms, scope, values::explained},
    listing::{Listed, Listing},
    options::Paging,
    output,
    runs::{find_job, rejection},
    show::{Output, Rows, columns, optional, print_result, show, write_set},
};
use clap::{Args, Subcommand};
use ringfence_client::Client;
use ringfence_protocol::{
    ErrorCode, Reason, Role, RunId, Scope,
    api::{
        AttentionCause, CreateAssignment, HistoryEntry, HistoryOutcome, JobAttempt, JobDetails, JobFilter,
        JobState, ResolveStep, StepResolution, StuckBecause, UnappliedCall, WriteSetEntry,
    },
};
use std::{collections::BTreeMap, process::ExitCode, time::Duration};

/// Manage assigned jobs, which keep their write set while they pass between workers.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Reserve a job's write set, and print the ID to pass to a worker.
    #[command(after_help = "Example:
  id=$(ringfence job assign ship-order-7 --scope orders/7)
  ringfence exec --assignment \"$id\" -- ./ship.sh")]
    Assign {
        /// Name of the job, which you use for no other work.
        job: Reason,
        /// Scope that the job writes; may be repeated. MODE is `exclusive` (default), `shared` or `optimistic`.
        #[arg(long = "scope", required_unless_present = "pool", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = scope::entry)]
        scopes: Vec<WriteSetEntry>,
        /// Member of a pool, of which the first free one is reserved too; may be repeated, in order of preference. The
        /// job's command finds it in RINGFENCE_CHOSEN.
        #[arg(long = "one-of", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = scope::entry)]
        pool: Vec<WriteSetEntry>,
        /// Number of the --one-of members to reserve together. Default: 1.
        #[arg(long = "count", value_name = "NUMBER", requires = "pool")]
        pool_count: Option<u32>,
        /// Name of another token that may take the job; may be repeated. A final `*` matches any rest.
        #[arg(long = "worker", value_name = "NAME")]
        workers: Vec<String>,
        /// Scope that a worker may use, which must include the write set; may be repeated. Default: it may read any.
        #[arg(long, value_name = "SCOPE", value_parser = explained::<Scope>)]
        allow: Vec<Scope>,
        /// Time to wait for the write set, up to 30 days. Default: 0 (do not wait).
        #[arg(long = "wait", value_name = "DURATION", value_parser = duration_ms)]
        wait_ms: Option<u64>,
        /// Time without a worker after which the job expires. Default: 10 min.
        #[arg(long = "expires-in", value_name = "DURATION", value_parser = duration_ms)]
        expires_in_ms: Option<u64>,
        /// Time for the job with all its attempts, from the reservation of its write set. Default: 1 day.
        #[arg(long = "lifetime", value_name = "DURATION", value_parser = duration_ms)]
        lifetime_ms: Option<u64>,
        /// Number of attempts in a row without progress after which the job waits for `job continue`, up to 100. Default:
        /// unlimited.
        #[arg(long, value_name = "NUMBER")]
        max_attempts: Option<u32>,
        /// Reopen a job that has finished or was canceled, and let it repeat the writes that a database restore has lost.
        #[arg(long)]
        redo: bool,
    },
    /// Continue a paused, stopped or expired job with its stored write set and options, and print the ID to pass to a worker.
    ///
    /// For any other job that is open, this prints its ID and changes nothing.
    Continue {
        /// Name or ID of the job.
        job: Reason,
        /// Time to wait for the write set, up to 30 days. Default: 0 (do not wait).
        #[arg(long = "wait", value_name = "DURATION", value_parser = duration_ms)]
        wait_ms: Option<u64>,
    },
    /// List jobs. A table has the open ones first, and then the newest.
    List {
        /// Filter by state: waiting, reserved, taken, paused, finished, canceled or expired. `ready` selects the jobs
        /// that can continue after an approval, and `stuck` those that need a person, keep retrying without a write, or
        /// hold their write set with a missing or hung worker or after a denial. In the JSON output, the first have `attention`, and the last `stuck_because`.
        #[arg(long)]
        state: Option<JobFilter>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a job with its attempts and the history of its writes.
    Show {
        /// Name or ID of the job.
        job: Reason,
    },
    Resolve(ResolveArgs),
    /// Stop a job's worker, and free its write set. Its writes are not undone.
    Cancel {
        /// Name or ID of the job.
        job: Reason,
    },
}

/// Record a step of a stuck job as done, or as to be run again. Check the target first.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence job resolve ship-order-7 pay --done --evidence 'the provider shows charge ch_81'")]
pub(crate) struct ResolveArgs {
    /// Name or ID of the job.
    job: Reason,
    /// Name of the step, or its number in `job show`.
    step: Reason,
    /// Let later attempts replay the step, whatever its arguments.
    #[arg(long, required_unless_present = "again", conflicts_with = "again")]
    done: bool,
    /// Let the next attempt run the step again. If its write has taken effect, this makes a second one.
    #[arg(long)]
    again: bool,
    /// The result to replay with --done. Default: the result that the step has, or else null.
    #[arg(long, value_name = "JSON", allow_negative_numbers = true, conflicts_with = "again")]
    result: Option<String>,
    /// Description of what you have checked, for the audit journal.
    #[arg(long, value_name = "TEXT")]
    evidence: String,
}

const STUCK_INCLUDES_RETRIES: &str = "note: a stuck job may only be retrying or slow, and a cancel can leave it half done, so \
    run `ringfence why JOB` first; in a script, keep those with `attention` or `is_stopped`, or whose `stuck_because` is `denied`";

pub(crate) async fn run(
    command: JobCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = if matches!(command, JobCommand::Resolve(_)) {
        target.client(Role::Approver).or_else(|_| target.client(Role::Orchestrator))?
    } else {
        target.client(target.available_role(&[Role::Orchestrator, Role::Worker]))?
    };
    let client = wait_notice::reporting(&client, "the job's write set");
    match command {
        JobCommand::Assign {
            job,
            scopes,
            pool,
            pool_count,
            workers,
            allow,
            wait_ms,
            expires_in_ms,
            lifetime_ms,
            max_attempts,
            redo,
        } => {
            scope::note_parents(scopes.iter().chain(&pool).map(|entry| &entry.scope));
            let mut request = CreateAssignment::new(job, scopes);
            (request.workers, request.allow) = (workers, (!allow.is_empty()).then_some(allow));
            (request.wait_ms, request.expires_in_ms, request.lifetime_ms) =
                (wait_ms, expires_in_ms, lifetime_ms);
            (request.pool, request.pool_count, request.redo) = (pool, pool_count, redo);
            request.max_attempts = max_attempts;

            let assigned = client.assign_job(&request).await?.body;
            print_result(how, &assigned, || assigned.id.to_string()).map(|()| ExitCode::SUCCESS)
        }
        JobCommand::Continue { job, wait_ms } => {
            let wait = Duration::from_millis(wait_ms.unwrap_or(0));
            let assigned = client.continue_job(find(&client, &job).await?, wait).await?.body;
            print_result(how, &assigned, || assigned.id.to_string()).map(|()| ExitCode::SUCCESS)
        }
        JobCommand::List { state, paging } => {
            let listing = Listing::new(&client).with("state", state.map(JobFilter::as_str));
            let page = listing.page::<JobDetails>(paging, how).await?;
            if state == Some(JobFilter::Stuck) && !page.body.items.is_empty() {
                output::note(STUCK_INCLUDES_RETRIES);
            }
            show(how, &page)
        }
        JobCommand::Show { job } => show(how, &client.job(find(&client, &job).await?).await?),
        JobCommand::Resolve(args) => {
            let outcome = if args.again { StepResolution::Again } else { StepResolution::Done };
            let mut resolution = ResolveStep::new(args.step, outcome, args.evidence);
            resolution.result = args.result;

            let id = latest(&client, &args.job).await?.id;
            client.resolve_step(id, &resolution).await?;
            show(how, &client.job(id).await?)
        }
        JobCommand::Cancel { job } => cancel(&client, &job, how).await,
    }
}

async fn cancel(client: &Client, job: &Reason, how: Output) -> Result<ExitCode, Failure> {
    // Reading it first keeps the ID of an ordinary run from ending that run.
    let found = latest(client, job).await?;
    let (id, reason) = (found.id, Reason::shortened("canceled"));
    if matches!(found.state, JobState::Expired | JobState::Paused) {
        client.api().revoke_run(id, reason, None).await?;
    } else if found.state != JobState::Canceled {
        client.api().end_run(id, reason, None).await?;
    }

    let ended = client.job(id).await?;
    if ended.body.state == JobState::Finished {
        return Err(rejection(
            ErrorCode::AssignmentFinished,
            format!("the job `{job}` has already finished, and was not canceled"),
        ));
    }
    show(how, &ended)
}

async fn latest(client: &Client, job: &Reason) -> Result<JobDetails, Failure> {
    let found = client.job(find(client, job).await?).await?.body;
    let Some(later) = found.continued_by else { return Ok(found) };
    Ok(client.job(later).await?.body)
}

async fn find(client: &Client, job: &Reason) -> Result<RunId, Failure> {
    if let Ok(id) = job.as_str().parse() {
        return Ok(id);
    }
    Ok(find_job(client, job).await?.id)
}

impl Listed for JobDetails {
    const PATH: &str = "/v1/assignments";
    const LEADING: &[&str] = &["waiting", "reserved", "taken"];
    const HAS_ORDER: bool = true;
    fn position(&self) -> (u128, &'static str) {
        (self.id.bits(), self.state.as_str())
    }
}

impl Rows for JobDetails {
    fn header() -> &'static [&'static str] {
        &["ID", "JOB", "STATE", "HISTORY", "ATTEMPTS", "CREATED BY", "WRITE SET"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![
            self.id.to_string(),
            self.job.to_string(),
            format!(
                "{}{}{}{}",
                self.status().as_str(),
                if self.is_ready { " (ready)" } else { "" },
                stuck_cause(self).map(|cause| format!(" (stuck: {cause})")).unwrap_or_default(),
                self.unapplied_count.map(|count| format!(" ({count} not applied)")).unwrap_or_default()
            ),
            if self.strict { "yes" } else { "no" }.to_owned(),
            self.attempts.last().map_or(0, |attempt| attempt.number).to_string(),
            self.created_by.to_string(),
            if self.write_set.is_empty() { "-".to_owned() } else { write_set(&self.write_set) },
        ]]
    }

    fn footer(&self) -> Option<String> {
        if let Some(later) = self.continued_by {
            return Some(format!("\nThe job was assigned again; see `ringfence job show {later}`."));
        }
        let header = ["ATTEMPT", "RUN", "WORKER", "FENCE", "STARTED AT", "ENDED AT", "ENDED BECAUSE"];
        let attempts = columns(&header, self.attempts.iter().map(attempt_row).collect());
        let history = if self.strict {
            ringfence_client::job::describe(self)
        } else {
            "The job has no history, because it was not assigned with `assign_job`.".to_owned()
        };
        let (steps, calls) = (steps_without_writes(&self.history), tool_calls(&self.history));
        let unapplied = undone_work(self).or_else(|| unapplied_calls(&self.history));
        let sections = [
            Some(attempts),
            Some(history),
            steps,
            calls,
            unapplied,
            awaited(self),
            advice(self),
            stop(self),
            holdup(self),
        ];
        let text = sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n");
        (!self.attempts.is_empty()).then(|| format!("\n{text}"))
    }
}

/// Returns the name under which the runbook lists the reason that a job is stuck.
fn stuck_cause(job: &JobDetails) -> Option<&'static str> {
    let attention = job.attention.as_ref().map(|attention| attention.cause.as_str());
    let stopped = job.is_stopped.then_some("max_attempts");
    attention
        .or(stopped)
        .or(job.stuck_because.map(StuckBecause::as_str))
        .or(job.idle_attempts.map(|_| "no_progress"))
}

fn stop(job: &JobDetails) -> Option<String> {
    let max = job.max_attempts.filter(|_| job.is_stopped)?;
    Some(format!(
        "The job has reached its `max_attempts` of {max}. Remove the cause, run `ringfence job continue {}`, and send the \
         printed ID to a worker.",
        job.id
    ))
}

fn holdup(job: &JobDetails) -> Option<String> {
    let advice =
        || format!("The job holds its write set and does nothing with it; see `ringfence why {}`.", job.id);
    job.stuck_because.is_some().then(advice)
}

fn steps_without_writes(history: &[HistoryEntry]) -> Option<String> {
    let line = |entry: &HistoryEntry| {
        let state = if entry.is_finished { "finished" } else { "not finished" };
        format!("{}. {}: {state}", entry.number, serde_json::json!(entry.name))
    };
    let steps = history
        .iter()
        .filter(|entry| entry.target.is_none() && entry.tool.is_none() && entry.called_in.is_some());
    let lines: Vec<_> = steps.map(line).collect();
    (!lines.is_empty()).then(|| format!("Steps without a write:\n{}", lines.join("\n")))
}

/// A person needs a call's arguments to check its effect at the target.
fn tool_calls(history: &[HistoryEntry]) -> Option<String> {
    let line = |entry: &HistoryEntry| {
        let tool = entry.tool.as_ref()?;
        Some(format!("{}. {}", entry.number, format!("{} {}", tool.name, tool.arguments).replace('\n', " ")))
    };
    let lines: Vec<_> = history.iter().filter_map(line).collect();
    (!lines.is_empty()).then(|| format!("Tool calls:\n{}", lines.join("\n")))
}

/// A job can finish without some of its calls, which must not look like a full success.
fn undone_work(job: &JobDetails) -> Option<String> {
    let line = |call: &UnappliedCall| {
        let reason =
            call.reason.as_ref().map(|reason| format!(": {}", serde_json::json!(reason))).unwrap_or_default();
        output::escape(&format!("- {} {} ({}{reason})", call.tool, call.arguments, call.state))
    };
    let (replaced, undone): (Vec<_>, Vec<_>) =
        job.unapplied_calls.iter().partition(|call| call.is_written_later);
    let unlisted = job.unapplied_count.unwrap_or(0).saturating_sub(undone.len() as u64);

    let mut undone: Vec<_> = undone.into_iter().map(line).collect();
    undone.extend((unlisted > 0).then(|| format!("- and {unlisted} more")));
    let sections = [
        ("Tool calls that were not applied", undone),
        (
            "Not applied, but the job has written their resource later",
            replaced.into_iter().map(line).collect(),
        ),
    ];
    let sections = sections.iter().filter(|(_, lines)| !lines.is_empty());
    let text: Vec<_> = sections.map(|(heading, lines)| format!("{heading}:\n{}", lines.join("\n"))).collect();
    (!text.is_empty()).then(|| text.join("\n\n"))
}

/// Finds those calls in the history, for a job that has not finished or whose worker stores none.
fn unapplied_calls(history: &[HistoryEntry]) -> Option<String> {
    // A step gets a further entry when a rejection has spent its key.
    let latest: BTreeMap<_, _> = history.iter().map(|entry| (&entry.name, entry.number)).collect();
    let line = |entry: &HistoryEntry| {
        let tool = entry.tool.as_ref().filter(|_| latest[&entry.name] == entry.number)?;
        let status = entry.status.map(|status| format!(" (status {status})")).unwrap_or_default();
        // The status of a call that has needed approval is the same whatever became of its request.
        let request = entry.approval_operation.or(entry.operation);
        let advice =
            request.map(|id| format!("; for the reason, see `ringfence op show {id}`")).unwrap_or_default();
        Some(format!("{}. {}{status}{advice}", entry.number, tool.name.replace('\n', " ")))
    };
    let unapplied =
        history.iter().filter(|entry| entry.outcome == HistoryOutcome::NotDone && !entry.is_finished);
    let lines: Vec<_> = unapplied.filter_map(line).collect();
    (!lines.is_empty()).then(|| format!("Tool calls that were not applied:\n{}", lines.join("\n")))
}

fn awaited(job: &JobDetails) -> Option<String> {
    let approvals = job.waits_for.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if job.is_ready {
        return Some(format!(
            "The job has paused for {approvals}, and is ready. Run `ringfence job continue`, and send the ID to a worker."
        ));
    }
    (matches!(job.state, JobState::Expired | JobState::Paused) && !approvals.is_empty())
        .then(|| format!("The job waits for {approvals}."))
}

fn advice(job: &JobDetails) -> Option<String> {
    let Some(attention) = &job.attention else {
        return Some(format!(
            "The last {} attempts have applied no write. Check the worker's log and the job's requests for approval. The \
             runbook lists this as `no_progress`.",
            job.idle_attempts.filter(|_| !job.is_stopped)?
        ));
    };
    let problem = match attention.cause {
        AttentionCause::Expired => {
            return Some(
                "The job has expired half done. Assign it again to continue it, or cancel it.".to_owned(),
            );
        }
        AttentionCause::OtherArguments => "has run with other arguments",
        AttentionCause::RepeatedName => "was called twice in one attempt",
        AttentionCause::StaleStep => "builds on a stale read, and is not declared safe to run again",
        AttentionCause::LostWrite => "has lost its write in a restore of the service's database",
        AttentionCause::UnknownWrite | _ => "has a write whose outcome is unknown",
    };
    let step = serde_json::json!(attention.step);
    Some(format!(
        "The step {step} {problem}. Check the target, and then run `ringfence job resolve`. The runbook lists this as `{}`.",
        attention.cause.as_str()
    ))
}

fn attempt_row(attempt: &JobAttempt) -> Vec<String> {
    vec![
        attempt.number.to_string(),
        attempt.run.to_string(),
        attempt
            .worker_name
            .as_ref()
            .map_or_else(|| attempt.worker.to_string(), |name| format!("{name} ({})", attempt.worker)),
        attempt.fence.to_string(),
        attempt.started_at.to_string(),
        optional(attempt.ended_at.as_ref()),
        optional(attempt.describe_end().as_ref()),
    ]
}
