//! `ringfence cluster restore`: a cluster's next life, from a backup or from the last disk.
use crate::{
    cli::{failure::Failure, output, up},
    config::Config,
    node::api_url,
    raft::{self, NewLife, RestoredNode, Source},
};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Begin the cluster anew from a backup, or from the data folder of the one node that is left.
///
/// The cluster keeps its id and gets a new incarnation; nodes of the life before are refused by those of this one. Fences begin beyond all that were
/// handed out; all runs and leases are over (`restored`); role tokens are void unless they are kept. Stop all nodes of the cluster first: two
/// lives of it that run at the same time would both grant.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster restore monday.backup --config node-1.toml      one node, which the others join with `cluster add`
  ringfence cluster restore --from-data-dir /var/lib/ringfence --config node-9.toml
  ringfence cluster restore monday.backup --dir ringfence-data      all nodes of a local cluster, then: ringfence up")]
pub(in crate::cli) struct RestoreArgs {
    /// The backup.
    #[arg(required_unless_present = "from_data_dir", conflicts_with = "from_data_dir")]
    file: Option<PathBuf>,
    /// The data folder of the one node that is left: its snapshot and all of its log, committed or not. It is left as it is.
    #[arg(long, value_name = "DIR")]
    from_data_dir: Option<PathBuf>,
    #[command(flatten)]
    to: Destination,
    /// How many nodes a new local cluster has. Absent: three, or as many as the folder has.
    #[arg(long, requires = "dir")]
    nodes: Option<u16>,
    /// The first node's API port of a new local cluster, as for `ringfence up`.
    #[arg(long, requires = "dir")]
    port: Option<u16>,
    #[command(flatten)]
    node: OneNode,
    /// A fence that is known to have been handed out: all new ones are greater.
    #[arg(long, value_name = "N", default_value_t = 0)]
    fence_above: u64,
    /// Leave role tokens good. Without it they are void: a restore is often one from an incident.
    #[arg(long)]
    keep_tokens: bool,
}

/// Where the restored cluster is to live.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Destination {
    /// The folder of a local cluster: old or new, for `ringfence up`. What its nodes had is set aside.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The configuration of the one node to begin with; its data folder must be empty.
    #[arg(long)]
    config: Option<PathBuf>,
    /// The number of the one node to begin with, where there is no configuration yet.
    #[arg(long, requires_all = ["api", "peer", "data_dir"])]
    node_id: Option<u64>,
}

/// A node without a configuration.
#[derive(Debug, Args)]
struct OneNode {
    /// Where its API listens.
    #[arg(long, value_name = "URL", requires = "node_id")]
    api: Option<String>,
    /// Where the others find it.
    #[arg(long, value_name = "HOST:PORT", requires = "node_id")]
    peer: Option<String>,
    /// Its data folder, which must be empty.
    #[arg(long, value_name = "DIR", requires = "node_id")]
    data_dir: Option<PathBuf>,
}

/// Fences that the clock overtakes within this time are worth no word: nobody restores again so soon.
const FAR_AHEAD_MS: u64 = 10_000;

pub(super) fn run(args: &RestoreArgs) -> Result<ExitCode, Failure> {
    let life = NewLife { fence_above: args.fence_above, keep_tokens: args.keep_tokens };
    if let Some(dir) = &args.to.dir {
        let folder = up::Folder::open(dir, args.nodes, args.port)?;
        let source = args.source(&folder.scratch())?;
        let restored = folder.restore(source, life)?;
        say(restored, &format!("ringfence up --dir {}", dir.display()));
        return Ok(ExitCode::SUCCESS);
    }
    let (node, next) = args.one_node()?;
    let source = args.source(&node.folder.with_extension("source"))?;
    let restored = raft::restore(source, &[node], life).map_err(failed)?;
    say(restored, &next);
    Ok(ExitCode::SUCCESS)
}

impl RestoreArgs {
    fn source(&self, scratch: &Path) -> Result<Source, Failure> {
        match (&self.file, &self.from_data_dir) {
            (Some(file), _) => Source::backup(file).map_err(failed),
            (None, Some(folder)) => Source::data_dir(folder, scratch).map_err(|error| {
                // The files were read from a temporary copy, which no longer exists.
                Failure::Local(
                    failed(error).to_string().replace(&*scratch.to_string_lossy(), &folder.to_string_lossy()),
                )
            }),
            (None, None) => Err(Failure::Usage("say what to restore from".to_owned())),
        }
    }

    /// The one node to begin with, and how it is started.
    fn one_node(&self) -> Result<(RestoredNode, String), Failure> {
        if let Some(file) = &self.to.config {
            let config = Config::load(file).map_err(|error| Failure::Usage(error.to_string()))?;
            let api = api_url(&config, config.api.listen);
            let peer = config.advertised_peer();
            let node = RestoredNode { id: config.node.id, api, peer, folder: config.node.data_dir };
            return Ok((node, format!("ringfence serve --config {}", file.display())));
        }
        let OneNode { api: Some(api), peer: Some(peer), data_dir: Some(folder) } = &self.node else {
            return Err(Failure::Usage("give --api, --peer and --data-dir with --node-id".to_owned()));
        };
        let id = self.to.node_id.filter(|id| *id > 0);
        let id = id.ok_or_else(|| Failure::Usage("nodes are numbered from 1".to_owned()))?;
        if let Some(parent) = folder.parent() {
            fs::create_dir_all(parent).map_err(|error| Failure::local("the folder can't be made", error))?;
        }
        let node = RestoredNode { id, api: api.clone(), peer: peer.clone(), folder: folder.clone() };
        Ok((node, "ringfence serve with this node's configuration".to_owned()))
    }
}

pub(in crate::cli) fn failed(error: raft::RestoreError) -> Failure {
    Failure::local("the cluster was not restored", error)
}

fn say(restored: raft::Restored, next: &str) {
    output::note(&format!(
        "restored cluster {} as incarnation {}; fences go on above {}\nnext:  {next}",
        restored.cluster, restored.incarnation, restored.last_fence
    ));
    let overtaken = ringfence_core::restore::overtaken_at(restored.last_fence);
    if overtaken > crate::clock::wall().plus_ms(FAR_AHEAD_MS) {
        output::note(&format!(
            "note: these fences are ahead of the clock until {overtaken}. Take a backup now, and restore an older one only with \
             --fence-above and the highest fence that any target has seen by then"
        ));
    }
}
