//! `ringfence cluster restore`: starts a new incarnation from a backup or a surviving data directory.
use super::ownership;
use crate::{cli::operate::unit, node::MembershipRecord};
use crate::{
    cli::up,
    config::Config,
    node::{api_url, read_audit_key},
    raft::{self, RestoreOptions, RestoredNode, Source},
};
use clap::Args;
use ringfence_audit::AuditKey;
use ringfence_cli::shared::{failure::Failure, output, progress};
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Restore a cluster from a backup, or from the data directory of the last surviving node.
///
/// The cluster keeps its ID, starts a new incarnation and rejects nodes of earlier ones. Fencing tokens
/// continue above all those already issued. All runs and leases end with the reason `restored`. Role tokens
/// are invalidated unless --keep-tokens is set.
///
/// Stop all nodes first: two incarnations running at the same time would both grant leases.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster restore monday.backup --config node-1.toml  # one node; then use `cluster add`
  ringfence cluster restore --from-data-dir /var/lib/ringfence --config node-9.toml
  ringfence cluster restore monday.backup --dir ringfence-data  # a local cluster; then `ringfence up`")]
pub(crate) struct RestoreArgs {
    /// Backup file to restore.
    #[arg(required_unless_present = "from_data_dir", conflicts_with = "from_data_dir")]
    file: Option<PathBuf>,
    /// Data directory of the last surviving node. Its snapshot and entire log are restored, including
    /// uncommitted entries. The directory is not modified.
    #[arg(long, value_name = "DIR")]
    from_data_dir: Option<PathBuf>,
    #[command(flatten)]
    to: Destination,
    /// Number of nodes in a new local cluster. Default: 3, or the size of the existing cluster.
    #[arg(long, requires = "dir")]
    nodes: Option<u16>,
    /// API port of the first node in a new local cluster, as for `ringfence up`. Default: 7101.
    #[arg(long, requires = "dir")]
    port: Option<u16>,
    #[command(flatten)]
    node: NodeArgs,
    /// Highest fencing token known to have been issued. All new fences are greater.
    #[arg(long, value_name = "N", default_value_t = 0)]
    fence_above: u64,
    /// Keep role tokens valid. By default they are invalidated, because a restore often follows an incident.
    #[arg(long)]
    keep_tokens: bool,
    /// Start with the agents of all tenants frozen, so that no write since the backup is sent again before you have
    /// checked the targets. `ringfence unfreeze` lifts it.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    freeze: bool,
    /// Continue if the archived operations cannot be restored. Retries of old operations can then run again.
    #[arg(long)]
    without_archive: bool,
}

/// Destination of the restored cluster.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Destination {
    /// New or existing local cluster directory, for `ringfence up`. Existing node data is renamed, not
    /// deleted.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Configuration file of the first node. Its data directory must be empty.
    #[arg(long)]
    config: Option<PathBuf>,
    /// ID of the first node, if it has no configuration file yet.
    #[arg(long, requires_all = ["api", "peer", "data_dir"])]
    node_id: Option<u64>,
}

/// Settings for a node without a configuration file.
#[derive(Debug, Args)]
struct NodeArgs {
    /// API URL of the node.
    #[arg(long, value_name = "URL", requires = "node_id")]
    api: Option<String>,
    /// Peer address of the node.
    #[arg(long, value_name = "HOST:PORT", requires = "node_id")]
    peer: Option<String>,
    /// Data directory of the node, which must be empty.
    #[arg(long, value_name = "DIR", requires = "node_id")]
    data_dir: Option<PathBuf>,
    /// File that the node will use as `audit.key_file`. Needed to restore archived operations.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "config"])]
    audit_key_file: Option<PathBuf>,
    /// Restore archived operations for a node that will have no `audit.key_file`.
    #[arg(long, conflicts_with_all = ["dir", "config", "audit_key_file"])]
    no_audit_key: bool,
}

/// Threshold for warning that fences are ahead of the clock. A second restore within this time is unlikely.
pub(super) const FAR_AHEAD_MS: u64 = 10_000;

pub(super) fn run(args: &RestoreArgs) -> Result<ExitCode, Failure> {
    let options =
        RestoreOptions { fence_above: args.fence_above, keep_tokens: args.keep_tokens, freeze: args.freeze };
    let bar = progress::steps("reading and verifying the source", 2);
    let start_writing = || {
        bar.inc(1);
        bar.set_message("writing the data directory");
    };
    let (notes, restored, next) = if let Some(dir) = &args.to.dir {
        let foreign = ownership::foreign(dir);
        let directory = up::ClusterDirectory::open(dir, args.nodes, args.port)?;
        let (source, key) = args.source_and_key(&directory.scratch(), Some(directory.config()))?;
        start_writing();
        let (notes, restored) = (args.consequences(&source), directory.restore(source, options, &key)?);
        ownership::transfer(dir, &foreign, [])?;
        (notes, restored, format!("ringfence up --dir {}", dir.display()))
    } else {
        let (node, config, next) = args.one_node()?;
        let (directory, foreign) = (node.directory.clone(), ownership::foreign(&node.directory));
        let (source, key) = args.source_and_key(&scratch(&directory), args.to.config.as_deref())?;
        start_writing();
        let (notes, restored) =
            (args.consequences(&source), raft::restore(source, &[node], options, &key).map_err(failed)?);
        let file = args.to.config.as_deref();
        let of_unit = file.is_some_and(unit::uses).then_some(Path::new(unit::STATE_DIRECTORY));
        ownership::transfer(&directory, &foreign, [of_unit, directory.parent(), file].into_iter().flatten())?;
        output::note(&format!(
            "wrote the data directory {}",
            std::path::absolute(&directory).unwrap_or(directory).display()
        ));
        if let Some((file, config)) = file.zip(config) {
            note_destination(file, &config, restored);
        }
        (notes, restored, next)
    };
    drop(bar);
    print_summary(restored, &next);
    notes.iter().for_each(|note| output::note(note));
    Ok(ExitCode::SUCCESS)
}

/// Returns the place for a copy of the source. A service's user cannot write beside its data directory.
fn scratch(directory: &Path) -> PathBuf {
    let is_confined =
        directory.is_dir() && rustix::fs::access(directory.join(".."), rustix::fs::Access::WRITE_OK).is_err();
    if is_confined { directory.join("restore.source") } else { directory.with_extension("source") }
}

/// Makes sure that a node which looks for its data elsewhere is noticed.
fn note_destination(file: &Path, config: &Config, restored: raft::RestoreOutcome) {
    let directory = &config.node.data_dir;
    // A container's configuration is read-only.
    MembershipRecord::of(file, config).note_restore(restored.cluster, directory).ok();
    let of_unit = Path::new(unit::CONFIG_FILE);
    let is_same =
        |own: Config| (own.node.id, own.advertised_peer()) == (config.node.id, config.advertised_peer());
    // The operator may not be allowed to read the unit's files.
    if Config::load_file(of_unit).map_or_else(|_| of_unit.try_exists().is_err(), is_same)
        && let Some(expected) = unit::data_dir().filter(|expected| expected != directory)
    {
        MembershipRecord::of(of_unit, config).note_restore(restored.cluster, directory).ok();
        output::note(&format!(
            "warning: ringfence.service keeps its data in {}, so it will not use this restore; to restore the service, run \
             this as root with --config {}",
            expected.display(),
            unit::CONFIG_FILE
        ));
    }
}

impl RestoreArgs {
    /// Returns what the operator must know before work resumes.
    fn consequences(&self, source: &Source) -> Vec<String> {
        let (taken, now, mut notes) = (source.taken(), crate::clock::wall(), Vec::new());
        let mut since = taken.to_string();
        if taken > now.plus_ms(FAR_AHEAD_MS) {
            "the backup, whose true time is unknown,".clone_into(&mut since);
            notes.push(format!(
                "warning: the source is dated {taken}, but the clock says {now}. If this clock is the wrong one, correct it and \
                 restore again before you start a node"));
        }
        let gateways = match self.freeze {
            true if source.can_freeze_agents() => {
                "Agents are frozen: check the targets, and then run `ringfence unfreeze` for each tenant. \
                 Freeze a tenant that is newer than the backup before you start its agents"
            }
            true if source.can_freeze() => {
                "The source is from an earlier release, so only gateway calls are frozen: run `ringfence freeze` for each tenant \
                 before you start its agents, check the targets, and then run `ringfence unfreeze`"
            }
            true => {
                "The source predates the freeze and could not be frozen: run `ringfence freeze` before you start any agent"
            }
            false => "Keep the agents and gateways stopped until you have checked the targets",
        };
        notes.push(format!(
            "warning: everything after {since} is lost, including any freeze, revoked token or policy change, and a retry of a \
             write from that interval is sent again. {gateways}"));
        notes.push(
            "note: a guarded service can accept earlier grants until it sees a new one; acquire a lease, and pass its grant to \
             the `observe` method of each guard".to_owned());
        if !self.keep_tokens {
            let targets = Vec::from_iter(source.targets());
            let names = if targets.is_empty() { "none".to_owned() } else { targets.join(", ") };
            notes.push(format!(
                "note: guarded services accept revoked leases until they have a new `target` token. Replace it in their files, or \
                 restart them with it. Target tokens in the backup: {names}"));
        }
        notes
    }

    /// Loads the source, and the destination's audit key if there are archived operations to encrypt.
    fn source_and_key(&self, scratch: &Path, config: Option<&Path>) -> Result<(Source, AuditKey), Failure> {
        let mut source = self.source(scratch)?;
        if !source.has_archive() {
            return Ok((source, AuditKey::OPEN));
        }
        let key = match (config, self.node.audit_key_file.as_deref()) {
            (Some(file), _) => {
                Some(Config::load(file).and_then(|config| read_audit_key(config.audit.key_file.as_deref())))
            }
            (None, file) => (file.is_some() || self.node.no_audit_key).then(|| read_audit_key(file)),
        };
        let key = key.transpose().map_err(|error| Failure::Usage(error.to_string()))?;
        if let Some(warning) = source.check_archive(key.as_ref(), self.without_archive).map_err(failed)? {
            output::note(&format!("warning: {warning}"));
        }
        Ok((source, key.unwrap_or(AuditKey::OPEN)))
    }

    fn source(&self, scratch: &Path) -> Result<Source, Failure> {
        match (&self.file, &self.from_data_dir) {
            (Some(file), _) if file.is_dir() => Err(Failure::Local(format!(
                "{} is a directory; name a backup file, or use --from-data-dir for the data of a node",
                file.display()
            ))),
            (Some(file), _) => Source::backup(file).map_err(failed),
            (None, Some(directory)) => Source::data_dir(directory, scratch).map_err(|error| {
                // The files were read from a temporary copy, which no longer exists.
                Failure::Local(
                    failed(error)
                        .to_string()
                        .replace(&*scratch.to_string_lossy(), &directory.to_string_lossy()),
                )
            }),
            (None, None) => Err(Failure::Usage(
                "no restore source given; pass a backup file or --from-data-dir".to_owned(),
            )),
        }
    }

    /// Returns the first node, its configuration and the command that starts it.
    fn one_node(&self) -> Result<(RestoredNode, Option<Config>, String), Failure> {
        if let Some(file) = &self.to.config {
            let mut config = Config::load(file).map_err(|error| Failure::Usage(error.to_string()))?;
            unit::adopt_data_dir(file, &mut config);
            let api = api_url(&config, config.api.listen);
            let peer = config.advertised_peer();
            let node =
                RestoredNode { id: config.node.id, api, peer, directory: config.node.data_dir.clone() };
            let is_service = unit::uses(file) && unit::data_dir().is_some();
            let next = if is_service {
                "systemctl start ringfence".to_owned()
            } else {
                format!("ringfence serve --config {}", file.display())
            };
            return Ok((node, Some(config), next));
        }
        let NodeArgs { api: Some(api), peer: Some(peer), data_dir: Some(directory), .. } = &self.node else {
            return Err(Failure::Usage("--node-id requires --api, --peer and --data-dir".to_owned()));
        };
        let id = self.to.node_id.filter(|id| *id > 0);
        let id = id.ok_or_else(|| Failure::Usage("--node-id must be at least 1".to_owned()))?;
        if let Some(parent) = directory.parent() {
            fs::create_dir_all(parent)
                .map_err(|error| Failure::local("failed to create the parent of --data-dir", error))?;
        }
        let node = RestoredNode { id, api: api.clone(), peer: peer.clone(), directory: directory.clone() };
        Ok((node, None, "ringfence serve with this node's configuration".to_owned()))
    }
}

pub(in crate::cli) fn failed(error: raft::RestoreError) -> Failure {
    Failure::local("failed to restore the cluster", error)
}

fn print_summary(restored: raft::RestoreOutcome, next: &str) {
    output::note(&format!(
        "restored cluster {} as incarnation {}; fences continue above {}\nnext:  {next}",
        restored.cluster, restored.incarnation, restored.last_fence
    ));
    let overtaken = ringfence_core::restore::clock_passes_fence_at(restored.last_fence);
    if overtaken > crate::clock::wall().plus_ms(FAR_AHEAD_MS) {
        output::note(&format!(
            "note: these fences are ahead of the clock until {overtaken}. Take a backup now. If \
             you restore an older backup, set --fence-above to the highest fence that any target \
             has seen"
        ));
    }
}
