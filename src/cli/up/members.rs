//! Members that joined a local cluster after it was created.
use super::{
    layout::is_listening,
    nodes::{Nodes, POLL},
};
use crate::{clock, config::Config, node::api_url};
use ringfence_cli::shared::{failure::Failure, local::LocalNode, output};
use ringfence_client::Client;
use ringfence_protocol::api::ClusterStatus;
use std::{fs, path::Path, time::Duration};

/// Finds the `node-N.toml` files in `dir` that do not belong to a founding node, in order of node ID.
pub(super) fn added(dir: &Path, founders: &[LocalNode]) -> Result<Vec<LocalNode>, Failure> {
    let entries = fs::read_dir(dir)
        .map_err(|error| Failure::local(&format!("failed to list {}", dir.display()), error))?;
    let mut nodes = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name();
        let id = name
            .to_str()
            .and_then(|name| name.strip_prefix("node-")?.strip_suffix(".toml")?.parse::<u64>().ok());
        if id.is_none_or(|id| founders.iter().any(|node| node.id == id)) {
            continue;
        }
        let config = Config::load_file(&entry.path())
            .map_err(|error| Failure::Usage(format!("{}: {error}", entry.path().display())))?;
        nodes.push(LocalNode {
            id: config.node.id,
            api: api_url(&config, config.api.listen),
            peer: config.advertised_peer(),
            pid: 0,
            data_dir: config.node.data_dir,
            config: entry.path(),
        });
    }
    nodes.sort_by_key(|node| node.id);
    Ok(nodes)
}

/// Returns the nodes to start. An added node replaces an earlier one whose address or data directory it reuses,
/// and is left alone if it is already running.
pub(super) fn to_start(dir: &Path, mut nodes: Vec<LocalNode>) -> Result<Vec<LocalNode>, Failure> {
    for new in added(dir, &nodes)? {
        nodes.retain(|old| old.api != new.api && old.peer != new.peer && old.data_dir != new.data_dir);
        if !is_listening(&new.peer) {
            nodes.push(new);
        }
    }
    Ok(nodes)
}

/// Waits until the cluster has a leader and every member runs. Stops the nodes that are not members.
pub(super) async fn until_complete(
    dir: &Path,
    client: &Client,
    nodes: &mut Nodes,
) -> Result<ClusterStatus, Failure> {
    let mut announced = None;
    loop {
        let mut status = wait_for_leader(client, nodes).await?;
        nodes.retain(|id| status.nodes.iter().any(|member| member.id == id)).await;
        nodes.all_running()?;
        // A single node may have moved to other ports since its membership was recorded.
        for (member, local) in status.nodes.iter_mut().filter_map(|member| {
            let id = member.id;
            Some((member, nodes.list().into_iter().find(|node| node.id == id)?))
        }) {
            (member.api, member.peer) = (local.api, local.peer);
        }
        let Some(missing) = status.nodes.iter().find(|member| !is_listening(&member.peer)) else {
            return Ok(status);
        };
        let id = missing.id;
        if nodes.list().iter().all(|node| node.id != id) && announced.replace(id) != Some(id) {
            output::note(&format!(
                "waiting for member {id} at {}: start it, run `ringfence cluster remove {id}`, or save its \
                 configuration as {}/node-{id}.toml and restart `ringfence up`",
                missing.peer,
                dir.display()
            ));
        }
        tokio::time::sleep(10 * POLL).await;
    }
}

/// Maximum time to wait for a leader, and then for a node to be ready.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the remaining nodes may take to elect a leader before an exited node is reported.
const EXIT_GRACE: Duration = Duration::from_secs(5);

/// Waits until the cluster reports a leader. Fails on timeout or if a node exits.
async fn wait_for_leader(client: &Client, nodes: &mut Nodes) -> Result<ClusterStatus, Failure> {
    let started = clock::monotonic();
    loop {
        // A node that exited may have been removed, which only a leader can confirm.
        if started.elapsed() > EXIT_GRACE {
            nodes.all_running()?;
        }
        match client.cluster().await {
            Ok(response) if response.body.leader.is_some() => return Ok(response.body),
            Err(error) if started.elapsed() > READY_TIMEOUT => return Err(error.into()),
            Ok(_) if started.elapsed() > READY_TIMEOUT => {
                return Err(Failure::Local(
                    "the nodes are running but have not elected a leader; see their logs".to_owned(),
                ));
            }
            Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
