//! `ringfence watch`: prints one line per event.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output,
    runs::RunNames,
    show::{Output, optional, wire_name},
};
use clap::Args;
use ringfence_client::{EventBatch, Follow, FollowState};
use ringfence_protocol::{
    ResourceId, Role, Scope,
    api::{Happening, WatchEvent, WriteSetEntry},
};
use std::process::ExitCode;

/// Stream lease, run, operation and approval events until interrupted.
///
/// Fails over between nodes automatically. Exits with 3 if the requested revision is no longer retained; use
/// the list commands or the audit journal to catch up.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence watch --scope 'release/**'
  ringfence watch --output json        # one JSON object per line, with the revision to continue from
  ringfence watch --after \"$REVISION\"  # continue after a revision")]
pub(crate) struct WatchArgs {
    /// Show only events that overlap this scope.
    #[arg(long)]
    scope: Option<Scope>,
    /// Continue after this revision. Default: new events only.
    #[arg(long, value_name = "REVISION")]
    after: Option<String>,
}

pub(crate) async fn run(args: WatchArgs, target: &ConnectionArgs, how: Output) -> Result<ExitCode, Failure> {
    let mut follow = target.client(Role::Orchestrator)?.watch(args.scope.as_ref(), args.after);
    let mut state = follow.state();
    let (mut was_connected, mut names) = (false, RunNames::default());
    loop {
        let batch = tokio::select! {
            // Both branches are cancel safe.
            batch = follow.next() => Some(batch?),
            changed = state.changed() => changed.map(|()| None).unwrap_or_default(),
        };
        was_connected = report_connection(&state.borrow_and_update(), was_connected);
        if let Some(batch) = batch {
            if how == Output::Table {
                names.add(target, &batch.events.iter().map(line).collect::<String>()).await;
            }
            print(how, &follow, &batch, &names)?;
        }
    }
}

/// Reports connection changes on standard error. Returns whether the stream is connected.
fn report_connection(state: &FollowState, was_connected: bool) -> bool {
    match (was_connected, state.connected) {
        (false, true) => output::note("(watching)"),
        (true, false) => output::note(&format!("(disconnected: {})", optional(state.trouble.as_ref()))),
        (true, true) | (false, false) => {}
    }
    state.connected
}

fn print(
    how: Output,
    follow: &Follow<WatchEvent>,
    batch: &EventBatch<WatchEvent>,
    names: &RunNames,
) -> Result<(), Failure> {
    // If a revision spans several messages, only the last has an ID. Until then, the previous revision is the
    // resume point.
    let revision = follow.state().borrow().revision.clone();
    for event in &batch.events {
        let text = match how {
            Output::Table => names.append_to(line(event)),
            Output::Json => json(event, revision.as_deref())?,
        };
        output::line(&text).map_err(Failure::of_output)?;
    }
    Ok(())
}

fn json(event: &WatchEvent, revision: Option<&str>) -> Result<String, Failure> {
    let unwritable = |error| Failure::local("failed to serialize an event", error);
    let mut value = serde_json::to_value(event).map_err(unwritable)?;
    value["revision"] = revision.into();
    Ok(value.to_string())
}

/// Formats an event as its time, kind, object ID, fence, run, resources and reason.
fn line(event: &WatchEvent) -> String {
    let (what, id, fence, run, about) = match &event.what {
        Happening::Granted { lease, run, fence, write_set } => {
            ("granted".to_owned(), lease.to_string(), Some(fence), Some(run), scopes(write_set))
        }
        Happening::Ended { lease, run, fence, write_set, reason, note, .. } => {
            let why = note.as_ref().map_or_else(String::new, |note| format!("  {note}"));
            let about = format!("{}{why}", scopes(write_set));
            (reason.to_string(), lease.to_string(), Some(fence), Some(run), about)
        }
        Happening::Queued { lease, run, write_set } => {
            ("queued".to_owned(), lease.to_string(), None, Some(run), scopes(write_set))
        }
        Happening::LeftQueue { lease, run, write_set, why } => {
            (format!("left:{why}"), lease.to_string(), None, Some(run), scopes(write_set))
        }
        Happening::RunOver { run, state } => {
            (format!("run:{state}"), "-".to_owned(), None, Some(run), "-".to_owned())
        }
        Happening::Operation { operation, run, resources, action, to, .. } => {
            let about = format!("{action} {}", joined(resources));
            (to.to_string(), operation.to_string(), None, run.as_ref(), about)
        }
        Happening::Approval { approval, operation, resources, state, to_decide } => {
            let effect = to_decide.as_ref().and_then(|shown| shown.effect.clone());
            let about = effect.unwrap_or_else(|| joined(resources));
            let about =
                operation.as_ref().map_or_else(|| about.clone(), |operation| format!("{operation} {about}"));
            (format!("approval:{}", wire_name(state)), approval.to_string(), None, None, about)
        }
        Happening::Other | _ => {
            return format!("{}  unknown event type; upgrade the CLI to display it", event.at);
        }
    };
    [event.at.to_string(), what, id, optional(fence), optional(run), about].join("  ")
}

fn scopes(write_set: &[WriteSetEntry]) -> String {
    // A waiter can have only a pool.
    if write_set.is_empty() {
        return "-".to_owned();
    }
    let texts: Vec<_> = write_set.iter().map(|entry| format!("{}:{}", entry.scope, entry.mode)).collect();
    texts.join(" ")
}

fn joined(resources: &[ResourceId]) -> String {
    let texts: Vec<_> = resources.iter().map(ToString::to_string).collect();
    texts.join(" ")
}
