//! The options of `exec` and `lease exec`, both of which describe a [`Job`].
use crate::{
    agents::{shared_run::Agent, terms::Terms},
    shared::{
        connection::ConnectionArgs,
        failure::Failure,
        input::{scope::entry, values},
        local::URL_FILE,
        output,
        runs::RunArg,
    },
};
use clap::Args;
use ringfence_exec::confine::{ConfineOptions, Confinement, Surroundings};
use ringfence_protocol::{
    Action, Reason, ResourceId, Role, RunId, Scope, api::WriteSetEntry, idempotency::IdempotencyKey,
};
use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

const NO_GATEWAY: &str = "no gateway specified, so nothing would be protected; run `ringfence gateway add git --global` for all your repositories. \
    For a cluster of this directory, run `ringfence up --gateway FILE`, and for another, set --gateway or RINGFENCE_GATEWAY_URL";

/// The other commands that use the same run.
pub(super) enum Sharing {
    None,
    /// The agent's earlier and later commands.
    InSequence(Agent),
    /// Those with the same `--join`, even at the same time.
    InParallel,
}

impl Sharing {
    fn of(has_join: bool, name: Option<&Reason>, has_gateway: bool) -> Self {
        if has_join {
            return Self::InParallel;
        }
        // Only the gateway has a use for a run's earlier reads.
        let agent = name.cloned().map(Agent::named).or_else(Agent::of_directory).filter(|_| has_gateway);
        agent.map_or(Self::None, Self::InSequence)
    }
}

/// A command, and what it runs under.
pub(crate) struct Job {
    /// The name and the `allow` list of the run, if one is created. An empty list allows everything.
    pub(super) name: Reason,
    pub(super) allow: Vec<Scope>,
    pub(super) sharing: Sharing,
    /// Whether `--allow` was given.
    pub(super) is_limited: bool,
    pub(super) run: Option<RunId>,
    pub(super) assignment: Option<RunArg>,
    pub(super) retry: RetryOptions,
    pub(super) scopes: Vec<WriteSetEntry>,
    pub(super) pool: Vec<WriteSetEntry>,
    pub(super) pool_count: Option<u32>,
    pub(super) terms: Terms,
    pub(super) agent: Option<Reason>,
    pub(super) keeps_ssh: bool,
    pub(super) gateway: Option<String>,
    pub(super) once: Option<Once>,
    pub(super) confinement: Option<Confinement>,
    pub(super) command: Vec<OsString>,
}

#[derive(Debug, Default, Args)]
pub(super) struct RetryOptions {
    /// Run the command although an earlier attempt has started the job. It must leave out what is done, which the
    /// JSON file in RINGFENCE_HISTORY_FILE lists. Without this, such a retry lists the known writes and exits with 3.
    #[arg(long, requires = "assignment")]
    pub(super) resume: bool,
    /// Your queue's number for this attempt. It replaces a worker with a lower number at once, even if that still renews.
    #[arg(long, value_name = "NUMBER", requires = "assignment")]
    pub(super) attempt: Option<u64>,
}

impl RetryOptions {
    /// Clap waives `requires` when an option that conflicts with `--assignment` is present.
    fn check(&self, has_job: bool) -> Result<(), Failure> {
        if !has_job && (self.resume || self.attempt.is_some()) {
            let text =
                "--resume and --attempt apply only to an assigned job; add --assignment, or remove them";
            return Err(Failure::Usage(text.to_owned()));
        }
        Ok(())
    }
}

/// Run a command with its requests to the gateway's upstreams protected.
///
/// Sets the command's proxy and CA variables. Requests to an upstream go through the gateway, and others are passed on
/// unread. A request that needs approval waits for it. Without --confine, the command can go around the gateway with
/// any credential that it finds.
///
/// The command stays in the run of RINGFENCE_TOKEN. Otherwise it shares a run with your earlier commands that had the
/// same --name, or else the same working tree, and the same --allow, so that its writes are checked against their
/// reads. If another command is using that run, it gets a further one, with the same reads and budgets. A shared run
/// ends after 12 hours without a command.
///
/// With --scope, a lease is held and policy applies as for `lease exec`. With --once, the command runs at most once.
/// The exit code is the command's.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence exec --allow 'files/reports/**' -- aws s3 sync out s3://reports
  ringfence exec --allow 'code/acme/app/refs/heads/agent/**' -- git push origin agent/fix
  ringfence exec --confine --host api.model.example --env MODEL_API_KEY -- my-agent
  ringfence exec --name fix-checkout -- kubectl apply -f web.yaml
  ringfence exec --scope release/prod=deploy --once deploy-a1b2c3 --file deploy.sh -- ./deploy.sh")]
pub(crate) struct ExecArgs {
    /// Scope that the run may read and write; may be repeated. Those of --scope are included. Default: without
    /// --scope, any.
    #[arg(long, value_name = "SCOPE", value_parser = values::explained::<Scope>)]
    allow: Vec<Scope>,
    /// Scope to lease for as long as the command runs; may be repeated. MODE is `exclusive` (default), `shared` or
    /// `optimistic`. ACTIONS is a comma-separated list.
    #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = entry_with_action)]
    scopes: Vec<(WriteSetEntry, Option<Action>)>,
    #[command(flatten)]
    terms: Terms,
    /// Name of the agent, whose commands share a run and own the commits that they push. Default: the working tree
    /// identifies the agent, or outside one, the working directory.
    #[arg(long)]
    name: Option<Reason>,
    /// Share one run with your other commands that use this name, even if they run at the same time. They are then not
    /// protected from each other. The first command sets --allow.
    #[arg(long, value_name = "NAME", env = "RINGFENCE_JOIN")]
    join: Option<Reason>,
    /// Take over this job, and hold its write set. The job is finished if the command exits with 0, and is otherwise
    /// left for the next worker. If it has already finished, the command is not run and the exit code is 0. While another
    /// worker holds the job, this waits for --wait (default: 60 s).
    #[arg(long, value_name = "ID|NAME", conflicts_with_all = ["allow", "scopes", "name", "join", "once", "lock_delay_ms", "purpose"])]
    assignment: Option<RunArg>,
    #[command(flatten)]
    retry: RetryOptions,
    /// URL of the gateway. Default: the content of gateway.url in the cluster directory or profile.
    #[arg(long, value_name = "URL", env = "RINGFENCE_GATEWAY_URL")]
    gateway: Option<String>,
    /// Leave git's SSH remotes as they are. Their pushes then use your own key, and are not protected.
    #[arg(long, env = "RINGFENCE_KEEP_SSH", value_parser = clap::builder::BoolishValueParser::new())]
    keep_ssh: bool,
    /// Run the command at most once for this key, as an operation with the first action of the first --scope.
    #[arg(long, value_name = "KEY", value_parser = crate::agents::op::key)]
    once: Option<IdempotencyKey>,
    /// File whose SHA-256 digest the approver sees, and which must not change before the start; may be repeated.
    #[arg(long = "file", value_name = "FILE", requires = "once")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    confine: ConfineOptions,
    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Hold a lease while a command runs.
///
/// The command's environment has RINGFENCE_FENCE, RINGFENCE_LEASE, RINGFENCE_GRANT and RINGFENCE_GRANT_FILE;
/// the file contains the latest grant. With --stall, the command must write an increasing number to
/// RINGFENCE_PROGRESS_FILE. With --one-of, RINGFENCE_CHOSEN has the leased members, separated by spaces.
///
/// If policy denies a leased action, the command is not run. If it requires approval, the command waits for that, and
/// holds no lease meanwhile. A scope with such rules must therefore name its actions, unless it is `optimistic`.
///
/// If the lease is lost, the command and its child processes are stopped before the lease expires, and the
/// exit code is 3. Otherwise the exit code is the command's. Remaining child processes are stopped when the
/// command exits.
///
/// Signals reach the command as they would without this process. Ctrl-Z also suspends the renewals.
///
/// After a revocation, or SIGKILL of this process, the command is
/// stopped within about a second. This is not guaranteed if the command runs as another user (sudo), this
/// process gets SIGSTOP, or the supervisor process is also killed. In those cases only a target that checks
/// the fencing token rejects late writes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence lease exec --scope release/prod-eu=deploy -- ./deploy.sh
  ringfence lease exec --scope config/eu/**:shared --scope release/prod-eu --purpose 'roll out a1b2c3' -- make release
  ringfence lease exec --scope release/prod-eu --wait 1m --max-hold 10m -- ./deploy.sh

With an orchestrator token and no --run, a run limited to these scopes is created and ends with the command.
The command receives that run's credential in RINGFENCE_TOKEN. It never receives the orchestrator token.")]
pub(crate) struct LeaseExecArgs {
    /// Scope to lease; may be repeated. MODE is `exclusive` (default), `shared` or `optimistic`. ACTIONS is a
    /// comma-separated list.
    #[arg(long = "scope", value_name = "SCOPE[:MODE][=ACTIONS]", required_unless_present = "pool", value_parser = entry)]
    scopes: Vec<WriteSetEntry>,
    /// Member of a pool, of which the first free one is leased too; may be repeated, in order of preference.
    #[arg(long = "one-of", value_name = "SCOPE[:MODE][=ACTIONS]", value_parser = entry)]
    pool: Vec<WriteSetEntry>,
    /// Number of the --one-of members to lease together. Default: 1.
    #[arg(long = "count", value_name = "NUMBER", requires = "pool")]
    pool_count: Option<u32>,
    #[command(flatten)]
    terms: Terms,
    /// Exit code if the lease is busy, or stays so for all of --wait. Default: 3.
    #[arg(long, value_name = "NUMBER")]
    pub(super) conflict_exit_code: Option<u8>,
    /// ID of the run that will hold the lease, or name of a job that a worker holds. Not needed with a run credential.
    #[arg(long)]
    run: Option<RunArg>,
    /// The command and its arguments, after `--`.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Also returns the action that was written first, because an entry sorts them.
fn entry_with_action(text: &str) -> Result<(WriteSetEntry, Option<Action>), String> {
    let first =
        text.split_once('=').and_then(|(_, list)| list.split(',').next()?.trim().parse::<Action>().ok());
    Ok((entry(text)?, first.filter(|action| !action.is_any())))
}

impl LeaseExecArgs {
    pub(crate) async fn into_job(self, target: &ConnectionArgs) -> Result<Job, Failure> {
        let run = match &self.run {
            Some(RunArg::Id(id)) => Some(*id),
            Some(job) => Some(job.worker(&target.client(Role::Orchestrator)?).await?),
            None => None,
        };
        Ok(self.with_run(run))
    }

    pub(super) fn with_run(self, run: Option<RunId>) -> Job {
        let Self { scopes, pool, pool_count, terms, command, .. } = self;
        let (name, allow) = (
            Reason::shortened("lease exec"),
            scopes.iter().chain(&pool).map(|it| it.scope.clone()).collect(),
        );
        Job {
            name,
            allow,
            sharing: Sharing::None,
            is_limited: true,
            run,
            assignment: None,
            retry: RetryOptions::default(),
            scopes,
            pool,
            pool_count,
            terms,
            agent: None,
            keeps_ssh: false,
            gateway: None,
            once: None,
            confinement: None,
            command,
        }
    }
}

/// Returns the URL in `--gateway`, or else the one in the cluster directory.
pub(in crate::agents) fn gateway_url(
    option: Option<String>,
    target: &ConnectionArgs,
) -> Result<Option<String>, Failure> {
    if let Some(url) = option.filter(|url| !url.trim().is_empty()) {
        return Ok(Some(url));
    }
    target.start_global()?;
    let Some(file) = target.dir.as_ref().map(|dir| dir.join(URL_FILE)) else { return Ok(None) };
    match ringfence_input::file::read_config(&file) {
        Ok(url) => Ok(Some(url)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::local(&format!("failed to read {}", file.display()), error)),
    }
}

fn confinement(
    options: ConfineOptions,
    target: &ConnectionArgs,
    gateway: Option<String>,
) -> Result<Option<Confinement>, Failure> {
    let known = Surroundings {
        cluster_dir: target.dir.clone(),
        ca_file: target.ca_path(),
        client_key_file: target.client_key_file.clone(),
        urls: target.urls()?.into_iter().chain(gateway).collect(),
    };
    match (Confinement::plan(options, &known, output::note)?, &target.dir, &target.shadowed_dir) {
        (Some(_), Some(near), Some(far)) => Err(Failure::Usage(format!(
            "{} and {} are both local clusters, and a confined command may have created one; choose with --cluster-dir",
            near.display(),
            far.display()
        ))),
        (confinement, ..) => Ok(confinement),
    }
}

fn check_ttl(terms: &Terms) -> Result<(), Failure> {
    if terms.ttl().as_millis() < 1000 || terms.ttl().as_secs() > 3600 {
        return Err(Failure::Usage("--ttl must be from 1s to 1h".to_owned()));
    }
    Ok(())
}

impl ExecArgs {
    /// Checks that the options fit together.
    pub(crate) fn into_job(self, target: &ConnectionArgs) -> Result<Job, Failure> {
        let Self {
            mut allow,
            scopes,
            terms,
            name,
            join,
            assignment,
            retry,
            gateway,
            keep_ssh,
            once,
            files,
            confine,
            command,
        } = self;
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        if target.has_run_credential() && !(allow.is_empty() && name.is_none()) {
            return usage("--allow and --name describe a new run; remove them, or use an orchestrator token");
        }
        retry.check(assignment.is_some())?;
        let (join, is_limited) = (join.filter(|name| !name.as_str().trim().is_empty()), !allow.is_empty());
        if join.is_some() && name.is_some() && join != name {
            return usage("--join or RINGFENCE_JOIN names the run; remove --name");
        }
        if let Some(name) = join.as_ref().filter(|_| target.has_run_credential()) {
            output::note(&format!(
                "note: the command stays in the run of RINGFENCE_TOKEN; joining `{name}` needs an orchestrator token"
            ));
        }
        let once = match (once, scopes.first()) {
            (None, _) => None,
            (Some(key), Some((entry, Some(action)))) => {
                let actions = (action.clone(), entry.actions.list().unwrap_or_default());
                Some(Once::new(key, &entry.scope, actions, files))
            }
            (Some(_), _) => {
                return usage("--once needs a --scope with an action, such as --scope release/prod=deploy");
            }
        };
        let has_lease = !scopes.is_empty() || assignment.is_some();
        if !has_lease && terms.needs_lease() {
            return usage("of the lease options, only --ttl applies without a lease; add --scope");
        }
        check_ttl(&terms)?;
        let gateway = gateway_url(gateway, target)?;
        if gateway.is_none() && !has_lease {
            return usage(NO_GATEWAY);
        }
        let scopes: Vec<_> = scopes.into_iter().map(|(entry, _)| entry).collect();
        allow.extend(scopes.iter().map(|entry| entry.scope.clone()));
        let program = Path::new(&command[0]).file_name().unwrap_or("exec".as_ref()).to_string_lossy();
        Ok(Job {
            sharing: Sharing::of(join.is_some(), name.as_ref(), gateway.is_some()),
            agent: crate::agents::own_run::agent(name.is_some()),
            keeps_ssh: keep_ssh,
            name: join.or(name).unwrap_or_else(|| Reason::shortened(&program)),
            allow,
            is_limited,
            run: None,
            assignment,
            retry,
            scopes,
            pool: Vec::new(),
            pool_count: None,
            terms,
            confinement: confinement(confine, target, gateway.clone())?,
            gateway,
            once,
            command,
        })
    }
}

pub(super) struct Once {
    pub(super) key: IdempotencyKey,
    pub(super) resource: ResourceId,
    /// The scope, if it is a subtree, to whose every resource the rules must apply.
    pub(super) covers: Vec<Scope>,
    pub(super) action: Action,
    pub(super) further_actions: Vec<Action>,
    pub(super) files: Vec<PathBuf>,
}
