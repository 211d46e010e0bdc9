//! `ringfence exec` and `ringfence lease exec`: a command in a run, with a lease, a proxy and an operation as asked.
mod approvals;
pub(crate) mod args;
mod freeze;
mod job;
mod once;
mod once_keys;
mod session;
mod supervision;

use super::{command_run::CommandRun, own_run, shared_run::SharedRun, terms::Terms, wait_notice};
use crate::shared::{
    advice::in_own_terms,
    connection::ConnectionArgs,
    failure::Failure,
    input::flags,
    output,
    report::RetryMode,
    signals::{Signals, signal_exit_code},
};
use approvals::Approvals;
use args::{Job, LeaseExecArgs, Sharing};
use futures_util::FutureExt;
use ringfence_client::{Client, Error, HeldLease, Hold, LeaseView};
use ringfence_exec::{
    Gateway, Proxy, ProxyOptions,
    confine::Sandbox,
    environment::{self, Variable},
    process::supervisor::{self, OwnRun, SuperviseArgs},
    withdraw_approvals,
    workspace::{GRANT, PROGRESS, Workspace},
};
use ringfence_protocol::{
    ErrorCode, OperationId, OperationState, Role, Scope,
    api::{Json, Operation, WriteSetEntry},
};

use session::{Ready, Session, is_still_running, keep_alive, release_lease};
use std::{future::pending, mem, ops::ControlFlow, process::ExitCode, time::Duration};
use supervision::{Ended, Termination};
use tokio::time::sleep;

/// Time for which a signal does not interrupt the creation of the run.
const RUN_CREATION_GRACE: Duration = Duration::from_secs(1);
/// Polling interval while the run waits for admission.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(1);
/// Default lock delay. It covers the news of a revocation, [`supervisor::GRACE`], and the effect of SIGKILL.
const LOCK_DELAY_MS: u64 = 2000;

/// Runs a job, and returns the command's exit code.
///
/// # Errors
/// Returns [`Failure::Lost`] if the lease is lost, or the API error if it cannot be acquired.
pub(crate) async fn run(job: Job, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let mut signals = crate::shared::signals::listen_as_job()?;
    let caller = target.client(target.available_role(&[Role::Orchestrator, Role::Worker]))?;
    if let Some(assigned) = &job.assignment {
        let id = assigned.id(&caller).await?;
        return Box::pin(job::run(id, &job, target, &caller, signals)).await;
    }
    let run = tokio::select! {
        run = enter_run(&job, target, &caller) => run?,
        // A run that is created at once is still ended, by the same signal later.
        signal = sleep(RUN_CREATION_GRACE).then(|()| signals.next()) => return Ok(signal_exit_code(signal)),
    };
    let own_run = match &run {
        Some(CommandRun::Own(run)) => Some(OwnRun { id: run.id, is_shared: false }),
        Some(CommandRun::Shared(shared)) => Some(OwnRun { id: shared.run.id, is_shared: true }),
        Some(CommandRun::Joined(_)) | None => None,
    };
    let created = run.as_ref().map(|run| run.run().token.as_deref().unwrap_or_default());
    let holder = created.map(|token| caller.with_token(token)).transpose();
    let holder = holder.map_err(|error| Failure::local("failed to create the API client", error))?;
    let holder = holder.as_ref().unwrap_or(&caller);
    let credential =
        created.or(target.token.as_deref().map(flags::token).filter(|_| target.has_run_credential()));
    let session = Session {
        job: &job,
        target,
        caller: &caller,
        holder,
        credential,
        own_run,
        taken: None,
        history: None,
    };
    let keep = async {
        match &run {
            Some(run) => run.keep(&caller).await,
            None => pending().await,
        }
    };
    let code = tokio::select! {
        code = Box::pin(session.run(signals)) => code,
        never = keep => match never {},
    };
    if !is_still_running(&code) {
        holder.settled().await;
        if let Some(run) = &run {
            run.leave(&caller).await;
        }
    }
    code
}

/// Runs `lease exec`.
pub(crate) async fn run_with_lease(
    args: LeaseExecArgs,
    target: &ConnectionArgs,
) -> Result<ExitCode, Failure> {
    let conflict_exit_code = args.conflict_exit_code;
    let outcome = run(args.into_job(target).await?, target).await;
    if let Some(code) = conflict_exit_code
        && let Err(failure @ Failure::Call(error)) = &outcome
        && error.code() == Some(ErrorCode::WriteSetConflict)
    {
        let _usual_code = failure.report(RetryMode::AsTyped);
        return Ok(ExitCode::from(code));
    }
    outcome
}

/// Returns `None` if the caller has given the run.
async fn enter_run(
    job: &Job,
    target: &ConnectionArgs,
    caller: &Client,
) -> Result<Option<CommandRun>, Failure> {
    if job.run.is_some() || target.has_run_credential() {
        return Ok(None);
    }
    let shared = match &job.sharing {
        Sharing::None => None,
        Sharing::InSequence(agent) => {
            SharedRun::join(caller, target, agent, &job.allow).await?.map(CommandRun::Shared)
        }
        Sharing::InParallel => Some(CommandRun::Joined(
            own_run::join(caller, job.name.clone(), &job.allow, job.is_limited).await?,
        )),
    };
    if shared.is_some() {
        return Ok(shared);
    }
    Ok(Some(CommandRun::Own(own_run::create(caller, job.name.clone(), &job.allow, job.agent.clone()).await?)))
}

pub(crate) async fn supervise(args: SuperviseArgs, target: &ConnectionArgs) -> Result<ExitCode, Failure> {
    Ok(supervisor::run(args, || target.client(Role::Orchestrator).ok()).await?)
}

fn hold(job: &Job, pool: &[WriteSetEntry]) -> Result<Hold, Failure> {
    let mut body = job.terms.to_request(job.run, job.scopes.clone(), pool.to_vec(), None);
    body.pool_count = job.pool_count;
    body.lock_delay_ms.get_or_insert(LOCK_DELAY_MS);
    // RINGFENCE_GRANT is never replaced, so it must last for the whole TTL.
    Hold::of(body, keep_alive(job))
        .map(Hold::without_early_grant)
        .map_err(|error| Failure::Usage(in_own_terms(&error.to_string())))
}

/// Repeats a request until an approver has admitted the run, if policy requires that.
async fn once_admitted<T>(request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let mut is_reported = false;
    loop {
        match request().await {
            Err(error) if error.code() == Some(ErrorCode::ApprovalPending) => {
                if !mem::replace(&mut is_reported, true) {
                    output::note(&format!("note: {error}"));
                }
                sleep(ADMISSION_INTERVAL).await;
            }
            result => return result,
        }
    }
}

impl Session<'_> {
    async fn run(&self, signals: Signals) -> Result<ExitCode, Failure> {
        let mut approvals = Approvals::default();
        let outcome = self.run_approved(&mut approvals, signals).await;
        approvals.withdraw(self.holder).await;
        outcome
    }

    async fn run_approved(
        &self,
        approvals: &mut Approvals,
        mut signals: Signals,
    ) -> Result<ExitCode, Failure> {
        let Ready { gateway, operation, lease } = tokio::select! {
            // Dropping the request leaves the queue, or releases the lease if it was granted.
            signal = signals.next() => return Ok(signal_exit_code(signal)),
            ready = Box::pin(self.prepare_unfrozen(approvals)) => match ready? {
                ControlFlow::Continue(ready) => ready,
                ControlFlow::Break(code) => return Ok(code),
            },
        };
        let view = lease.as_deref().or(self.taken.map(|taken| &**taken));
        let outcome = self.execute(gateway, operation, approvals.ids(), view, &mut signals).await;
        match lease {
            // Dropping the lease would release it, and another holder could start while the command is still
            // running.
            Some(lease) if is_still_running(&outcome) => mem::forget(lease),
            Some(lease) => release_lease(lease).await,
            None => {}
        }
        outcome
    }

    /// Breaks with an exit code if the key of `--once` is used up, or the command is not approved. Cancel safe.
    async fn prepare(&self, approvals: &mut Approvals) -> Result<ControlFlow<ExitCode, Ready>, Failure> {
        let Self { job, caller, .. } = *self;
        // With --wait, the lease shows when another invocation has finished.
        let outcome = |operation: &Operation| {
            if operation.state == OperationState::Running && job.terms.waits() {
                None
            } else {
                once::outcome(operation)
            }
        };
        let mut operation = None;
        if let Some(once) = &job.once {
            let command = once.describe(&job.command)?;
            let claimed = once_admitted(async || once.claim(caller, &command).await).await?;
            if let Some(code) = once_keys::explain_difference(&claimed, &command) {
                return Ok(ControlFlow::Break(code));
            }
            if let Some(code) = outcome(&claimed) {
                return Ok(ControlFlow::Break(code));
            }
            operation = Some((claimed, command));
        }
        let mut gateway = None;
        if job.confinement.is_some() {
            let (credential, ca) = (self.credential.unwrap_or_default(), self.target.ca_path());
            gateway =
                Some(Gateway::for_confinement(job.gateway.as_deref(), credential, ca.as_deref()).await?);
        } else if let Some((url, credential)) = job.gateway.as_ref().zip(self.credential) {
            let ca = self.target.ca_path();
            gateway = Some(Gateway::discover(url, credential, ca.as_deref()).await?);
        }
        gateway
            .iter()
            .filter(|_| self.target.is_global && job.confinement.is_none())
            .for_each(crate::services::gateway::address::warn_of_other_host);
        if let Some((claimed, _)) = &mut operation {
            *claimed =
                once::await_decision(caller, claimed.clone(), &self.target.console_url().await?).await?;
            if let Some(code) = outcome(claimed) {
                return Ok(ControlFlow::Break(code));
            }
        }
        if job.scopes.is_empty() && job.pool.is_empty() {
            return Ok(ControlFlow::Continue(Ready { gateway, operation, lease: None }));
        }
        let once = operation.as_ref().map(|(operation, _)| operation);
        let lease = self.acquire(approvals, once, gateway.as_ref()).await?;
        Ok(lease.map_continue(|lease| Ready { gateway, operation, lease: Some(lease) }))
    }

    /// Returns a lease whose actions the policy permits, or has had approved. Cancel safe.
    async fn acquire(
        &self,
        approvals: &mut Approvals,
        once: Option<&Operation>,
        gateway: Option<&Gateway>,
    ) -> Result<ControlFlow<ExitCode, HeldLease>, Failure> {
        let Self { job, holder, .. } = *self;
        let (waiter, mut pool) = (wait_notice::reporting(holder, "the lease"), job.pool.clone());
        loop {
            let hold = hold(job, &pool)?;
            let lease = once_admitted(async || waiter.hold(hold.clone()).await).await?;
            let missing = approvals.missing(&lease, once, gateway);
            if missing.as_ref().is_ok_and(Vec::is_empty) {
                return Ok(ControlFlow::Continue(lease));
            }

            // The approver decides on these members, and the wait must block no other writer.
            pool.retain(|member| lease.members().contains(&member.scope));
            release_lease(lease).await;
            let console = self.target.console_url().await?;
            if let Some(code) = approvals.request(holder, missing?, &job.command, &console).await? {
                return Ok(ControlFlow::Break(code));
            }
        }
    }

    /// `operations` are those that stand for the command, besides that of `--once`.
    async fn execute(
        &self,
        gateway: Option<Gateway>,
        operation: Option<(Operation, Json)>,
        mut operations: Vec<OperationId>,
        lease: Option<&LeaseView>,
        signals: &mut Signals,
    ) -> Result<ExitCode, Failure> {
        let Self { job, holder, .. } = *self;
        let (workspace, mut variables) = (
            Workspace::create(output::note, job.confinement.as_ref(), gateway.is_some())?,
            self.cluster_variables()?,
        );
        if let Some(lease) = lease {
            variables.extend(lease_variables(lease, &workspace, &job.terms)?);
        }
        if self.taken.is_some() {
            let file = self.history.map(|job| job::write_history(job, &workspace)).transpose()?;
            variables.push(("RINGFENCE_HISTORY_FILE", file.map(Into::into)));
        }
        let mut proxy = None;
        if let Some(gateway) = gateway {
            let started = self.start_proxy(gateway, &workspace).await?;
            variables.extend(environment::for_proxy(proxy.insert(started), &workspace)?);
        }
        let sandbox = job
            .confinement
            .as_ref()
            .zip(proxy.as_ref())
            .map(|(confinement, proxy)| Sandbox::new(confinement, proxy, &workspace))
            .transpose()?;
        if let Some((once, (operation, command))) = job.once.as_ref().zip(operation) {
            once.check_files(&job.command, &command, operation.id)?;
            // With --wait, this can be the operation of another directory, which its approver saw.
            if operation.command.as_ref() != Some(&command) {
                let current = holder.api().operation(operation.id).await?.body;
                return once::outcome(&current).ok_or_else(|| {
                    Failure::Local(format!(
                        "{} did not start in its own directory; repeat the command",
                        current.id
                    ))
                });
            }
            operations.push(operation.id);
        }
        if let Some(lease) = lease
            && let Some(code) = once::start_all(holder, &operations, lease.id()).await?
        {
            return Ok(code);
        }
        if let Some(once) = &job.once {
            // The operation has started, so a failure here must not keep the command from running.
            once.warn_of_unknown(holder).await.ok();
        }
        self.record_command(true).await?;
        let ended =
            supervision::run(job, self.own_run, lease, &workspace, &variables, sandbox, signals).await;
        drop(proxy);
        if matches!(ended, Ok(Ended { termination: Termination::NotStarted(_), .. })) {
            self.record_command(false).await.ok();
        }
        if let Some(run) = self.own_run {
            withdraw_approvals(holder, run.id, workspace.directory()).await;
        }
        if let Some(lease) = lease {
            for id in operations {
                once::report(holder, (id, lease.id()), &ended).await?;
            }
        }
        if job.once.is_none() && self.taken.is_none() {
            return ended?.into_exit_code();
        }
        once::exit_code(ended?)
    }

    async fn start_proxy(&self, gateway: Gateway, workspace: &Workspace) -> Result<Proxy, Failure> {
        let Self { job, holder, .. } = *self;
        let (client, console, lock_ttl) = (holder.clone(), self.target.console_url().await?, job.terms.ttl());
        let (directory, endpoint_for) =
            (workspace.directory().to_owned(), environment::s3_url(workspace, gateway.upstreams()));
        let started = Proxy::start(
            gateway,
            ProxyOptions {
                client,
                console,
                allow: job.allow.clone(),
                keeps_ssh: job.keeps_ssh,
                has_shared_run: self.own_run.is_some_and(|run| run.is_shared),
                lock_ttl,
                notify: output::note,
                directory,
                endpoint_for,
                error_format: ringfence_gateway::error_format,
            },
        )
        .await;
        started.map_err(|error| Failure::local("failed to start the proxy", error))
    }

    /// Limits the command to the run's permissions: hides the orchestrator token and the cluster directory, which has
    /// every token.
    fn cluster_variables(&self) -> Result<Vec<Variable>, Failure> {
        let ca_file = self.target.ca_path().and_then(|file| std::path::absolute(file).ok());
        let mut variables = vec![
            ("RINGFENCE_TOKEN", self.credential.map(Into::into)),
            ("RINGFENCE_URL", Some(self.target.urls()?.join(",").into())),
            ("RINGFENCE_CA_FILE", ca_file.map(Into::into)),
            ("RINGFENCE_DIR", None),
            ("RINGFENCE_JOIN", None),
        ];
        if !self.target.has_run_credential() {
            variables.push(("RINGFENCE_JOB", self.taken.map(|taken| taken.run().name.as_str().into())));
        }
        Ok(variables)
    }
}

/// Writes the grant file, and returns the variables that describe the lease.
fn lease_variables(
    lease: &LeaseView,
    workspace: &Workspace,
    terms: &Terms,
) -> Result<Vec<Variable>, Failure> {
    let authority = lease.check().map_err(|lost| Failure::Lost { lease: lease.id(), lost })?;
    super::lease::note_grant_size(&authority.grant);
    let members: Vec<_> = lease.members().iter().map(Scope::as_str).collect();
    Ok(vec![
        ("RINGFENCE_FENCE", Some(authority.fence.to_string().into())),
        ("RINGFENCE_LEASE", Some(authority.lease.to_string().into())),
        ("RINGFENCE_CHOSEN", (!members.is_empty()).then(|| members.join(" ").into())),
        ("RINGFENCE_GRANT", Some((&*authority.grant).into())),
        ("RINGFENCE_GRANT_FILE", Some(workspace.write(GRANT, &*authority.grant)?.into())),
        (
            "RINGFENCE_PROGRESS_FILE",
            terms.needs_progress().then(|| workspace.directory().join(PROGRESS).into()),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::exec::supervision::margin;
    use clap::{Args as _, FromArgMatches as _};

    fn parse(options: &[&str]) -> Job {
        let command = LeaseExecArgs::augment_args(clap::Command::new("exec"));
        let matches = command.try_get_matches_from(std::iter::once(&"exec").chain(options)).unwrap();
        LeaseExecArgs::from_arg_matches(&matches).unwrap().with_run(None)
    }

    #[test]
    fn every_valid_ttl_leaves_time_to_stop_the_command() {
        for option in ["--ttl", "--stall", "--max-hold"] {
            for shortest in [1000, 1500, 10_000] {
                let args = parse(&["--scope", "a/b", option, &format!("{shortest}ms"), "--", "true"]);
                let lifetime = Duration::from_millis(shortest);
                assert_eq!(args.terms.min_lifetime(), lifetime);
                assert!(margin(lifetime) >= Duration::from_millis(200), "{lifetime:?}");
                assert!(hold(&args, &[]).is_ok(), "{option} {shortest}");
            }
        }
        assert!(hold(&parse(&["--scope", "a/b", "--ttl", "1h", "--", "true"]), &[]).is_ok());
    }

    #[test]
    fn the_lock_delay_outlasts_the_command_unless_it_is_given() {
        let delay_ms = |options: &[&str]| {
            let job = parse(&[&["--scope", "a/b"], options, &["--", "true"]].concat());
            hold(&job, &[]).unwrap().request().lock_delay_ms.unwrap()
        };
        assert!(Duration::from_millis(delay_ms(&[])) > 2 * supervisor::GRACE);
        assert_eq!(delay_ms(&["--lock-delay", "0s"]), 0);
    }
}
