//! The state of one command, and the helpers that its parts share.
use super::{args::Job, supervision::margin};
use crate::shared::{connection::ConnectionArgs, failure::Failure, output};
use ringfence_client::{Client, HeldLease, KeepAlive, TakenJob};
use ringfence_exec::{Gateway, process::supervisor::OwnRun};
use ringfence_protocol::api::{JobDetails, Json, Operation};
use std::process::ExitCode;

/// A job, and the run in which it executes.
pub(super) struct Session<'a> {
    pub(super) job: &'a Job,
    pub(super) target: &'a ConnectionArgs,
    /// Has the caller's token. An operation that it claims outlasts a run that was created for the command.
    pub(super) caller: &'a Client,
    /// Has the run's credential, unless the caller named the run with `--run`.
    pub(super) holder: &'a Client,
    pub(super) credential: Option<&'a str>,
    /// Set if no other command uses the run meanwhile.
    pub(super) own_run: Option<OwnRun>,
    pub(super) taken: Option<&'a TakenJob>,
    /// The assigned job, with the history of its earlier attempts.
    pub(super) history: Option<&'a JobDetails>,
}

/// Everything that the command had to wait for.
pub(super) struct Ready {
    pub(super) gateway: Option<Gateway>,
    /// The operation, and the description with which it was claimed.
    pub(super) operation: Option<(Operation, Json)>,
    pub(super) lease: Option<HeldLease>,
}

pub(super) fn keep_alive(job: &Job) -> KeepAlive {
    KeepAlive { margin: Some(margin(job.terms.min_lifetime())), ..KeepAlive::default() }
}

pub(super) const fn is_still_running(outcome: &Result<ExitCode, Failure>) -> bool {
    matches!(outcome, Err(Failure::GoesOn { .. }))
}

pub(super) async fn release_lease(lease: HeldLease) {
    let id = lease.id();
    if let Err(error) = lease.release().await {
        output::note(&format!("note: {id} could not be released, and will expire: {error}"));
    }
}
