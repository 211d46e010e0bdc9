//! `ringfence why`: what a job, a run or a lease waits for, and what it has waited for. The cluster words both.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    listing::Listing,
    output::{self, escape},
    runs::rejection,
    show::{Output, print_result},
};
use clap::Args;
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    ErrorCode, LeaseId, Reason, Role, RunId,
    api::{JobDetails, LeaseHistory, LeaseSpan, MAX_PAGE, Run, RunState, WaitExplanation},
};
use serde_json::json;
use std::{fmt, process::ExitCode};

/// Maximum number of earlier waits in the text. The JSON output has all.
const MAX_EARLIER_WAITS: usize = 10;

/// Explain what a job, a run or a lease waits for, and print the command that would unblock it.
///
/// It follows holders and earlier waiters down to the root, and names a pending approval, a missing or hung worker, an
/// unknown outcome or a freeze. With the token of the run's creator or of an auditor, it also prints how long each
/// earlier wait lasted, and behind whom.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  ringfence why refund-7")]
pub(crate) struct WhyArgs {
    /// Name or ID of a job or a run, or the ID of a lease.
    name: Reason,
}

#[derive(Debug, Clone, Copy)]
enum Waiter {
    Lease(LeaseId),
    Run(RunId),
}

impl fmt::Display for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease(lease) => lease.fmt(f),
            Self::Run(run) => run.fmt(f),
        }
    }
}

pub(crate) async fn run(args: WhyArgs, target: &ConnectionArgs, how: Output) -> Result<ExitCode, Failure> {
    let roles = [Role::Auditor, Role::Orchestrator, Role::Approver, Role::Admin, Role::Target];
    let client = target.client(target.available_role(&roles))?;
    let waiter = find(&client, &args.name).await?;

    let now = match client.ask::<WaitExplanation>(Call::get(format!("/v1/why/{waiter}"))).await {
        // The journal outlasts an ended run or lease.
        Err(error) if error.code() == Some(ErrorCode::NotFound) => None,
        result => Some(result?.body),
    };
    let query = match waiter {
        Waiter::Lease(lease) => format!("lease={lease}"),
        // A run's credential can read only its own journal, and not that of its job.
        Waiter::Run(run) if target.has_run_credential() => format!("run={run}"),
        Waiter::Run(run) => format!("run={}", now.as_ref().and_then(|now| now.job).unwrap_or(run)),
    };
    let history = match client.ask::<LeaseHistory>(Call::get(format!("/v1/history?{query}"))).await {
        Err(error) if matches!(error.code(), Some(ErrorCode::Forbidden | ErrorCode::NotFound)) => None,
        result => Some(result?.body),
    };

    if now.is_none() && history.as_ref().is_none_or(|history| history.leases.is_empty()) {
        let advice =
            if history.is_none() { "if it has ended, use an auditor's token" } else { "check the ID" };
        return Err(rejection(
            ErrorCode::NotFound,
            format!("{waiter} was not found in this tenant; {advice}"),
        ));
    }
    match &history {
        None => output::note(
            "note: earlier waits are not shown; use the token of the run's creator or of an auditor",
        ),
        Some(history) if history.truncated => output::note("note: older waits can be missing"),
        Some(_) => {}
    }

    let text = || describe(waiter, now.as_ref(), history.as_ref());
    print_result(how, &json!({"now": now, "history": history}), text).map(|()| ExitCode::SUCCESS)
}

/// Finds the object with an ID, or else the job with a name, or else the run.
async fn find(client: &Client, name: &Reason) -> Result<Waiter, Failure> {
    if let Ok(lease) = name.as_str().parse() {
        return Ok(Waiter::Lease(lease));
    }
    if let Ok(run) = name.as_str().parse() {
        return Ok(Waiter::Run(run));
    }

    let jobs = Listing::new(client).with("job", Some(name)).fetch::<JobDetails>(MAX_PAGE, None).await?;
    let mut ids: Vec<_> = jobs.body.items.iter().map(|job| job.id).collect();
    if ids.is_empty() {
        ids = runs_named(client, name).await?;
    }
    match ids[..] {
        [only] => Ok(Waiter::Run(only)),
        [] => Err(rejection(
            ErrorCode::NotFound,
            format!(
                "no job or recent run is named `{name}`; see `ringfence job list` and `ringfence run list`"
            ),
        )),
        _ => {
            let ids = Vec::from_iter(ids.iter().take(10).map(ToString::to_string)).join(", ");
            Err(Failure::Usage(format!("several jobs or runs are named `{name}`; use an ID, such as {ids}")))
        }
    }
}

/// Returns the active runs with a name, or if there are none, those that have ended.
async fn runs_named(client: &Client, name: &Reason) -> Result<Vec<RunId>, Failure> {
    for state in [Some(RunState::Active), None] {
        let listing =
            Listing::new(client).with("name", Some(name)).with("state", state).with("order", Some("desc"));
        // The filter also matches a part of a name.
        let runs = listing.fetch::<Run>(MAX_PAGE, None).await?.body.items;
        let ids: Vec<_> = runs.iter().filter(|run| run.name == *name).map(|run| run.id).collect();
        if !ids.is_empty() {
            return Ok(ids);
        }
    }
    Ok(Vec::new())
}

/// Returns the summary, the earlier waits, the present wait and the commands, with empty lines between them.
fn describe(waiter: Waiter, now: Option<&WaitExplanation>, history: Option<&LeaseHistory>) -> String {
    let summary = now.map_or_else(|| format!("{waiter} has ended."), |now| now.text.clone());
    let mut sections = vec![vec![summary]];
    sections.extend(history.map(|history| earlier_waits(&history.leases, now)));
    if let Some(now) = now {
        sections.push(present_wait(now));
        sections
            .extend(now.remedies.iter().map(|it| vec![format!("{}:", it.text), format!("  {}", it.command)]));
    }

    // A name can have line breaks, with which it could pass for a command.
    let text = |lines: &Vec<String>| Vec::from_iter(lines.iter().map(|line| escape(line))).join("\n");
    Vec::from_iter(sections.iter().filter(|lines| !lines.is_empty()).map(text)).join("\n\n")
}

fn earlier_waits(leases: &[LeaseSpan], now: Option<&WaitExplanation>) -> Vec<String> {
    let waits: Vec<_> = leases.iter().filter(|span| span.waited_ms.is_some() || span.frozen_ms > 0).collect();
    if waits.is_empty() {
        let is_waiting = now.is_some_and(|now| !(now.waits.is_empty() && now.causes.is_empty()));
        let has_held = !is_waiting && !leases.is_empty();
        return Vec::from_iter(has_held.then(|| "It has not had to wait for a lease.".to_owned()));
    }

    let omitted = waits.len().saturating_sub(MAX_EARLIER_WAITS);
    let heading = if omitted == 0 {
        "Earlier:".to_owned()
    } else {
        format!("Earlier, the last {MAX_EARLIER_WAITS} of {} waits:", waits.len())
    };
    [heading].into_iter().chain(waits[omitted..].iter().map(|span| format!("  {}", span.text))).collect()
}

fn present_wait(now: &WaitExplanation) -> Vec<String> {
    let mut lines: Vec<_> = now.causes.iter().map(|cause| cause.text.clone()).collect();
    for wait in &now.waits {
        lines.push(wait.text.clone());
        for link in &wait.blockers {
            let indent = "  ".repeat(usize::try_from(link.depth).unwrap_or(0) + 1);
            let root = if link.is_root { "Root: " } else { "" };
            lines.push(format!("{indent}{root}{}", link.text));
            lines.extend(link.causes.iter().map(|cause| format!("{indent}  {}", cause.text)));
        }
    }
    lines
}
