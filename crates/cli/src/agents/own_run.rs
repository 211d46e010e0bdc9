//! A run that a command creates for itself, or shares with other commands.
use crate::shared::{failure::Failure, output};
use ringfence_client::{Call, Client, Error};
use ringfence_exec::git;
use ringfence_protocol::{
    Reason, Scope,
    api::{Authority, CreateRun, JoinRun, Run},
    gateway::{AGENT_BY_NAME, AGENT_LABEL},
};
use sha2::{Digest, Sha256};
use std::{path::Path, time::Duration};

/// The maximum that the cluster allows.
pub(super) const LIFETIME_MS: u64 = 30 * 24 * 3_600_000;
/// The interval at which a command restarts the idle time of its shared run.
pub(super) const REJOIN_INTERVAL: Duration = Duration::from_secs(600);
/// A command that ends within this time costs no further log entry.
const FIRST_REPORT: Duration = Duration::from_secs(5);

/// Returns the label by which later runs are the same agent, and so own the commits of this one.
pub(super) fn agent(is_named: bool) -> Option<Reason> {
    if is_named {
        return Some(Reason::shortened(AGENT_BY_NAME));
    }
    git::working_tree(&std::env::current_dir().ok()?).map(tree_label)
}

/// Identifies a working tree or another directory among those of all machines.
pub(super) fn tree_label(top: &Path) -> Reason {
    let tree = git::tree_identity(top);
    let digest = Sha256::digest([rustix::system::uname().nodename().to_bytes_with_nul(), &tree].concat());
    Reason::shortened(&format!("tree:{}", hex::encode(&digest[..8])))
}

/// An empty `allow` list allows everything.
pub(super) async fn create(
    client: &Client,
    name: Reason,
    allow: &[Scope],
    agent: Option<Reason>,
) -> Result<Run, Failure> {
    let body = CreateRun {
        name,
        labels: AGENT_LABEL.parse().ok().zip(agent).into_iter().collect(),
        allow: Some(allow.to_vec()).filter(|allow| !allow.is_empty()),
        authority: Authority::Write,
        lifetime_ms: Some(LIFETIME_MS),
    };
    Ok(client.api().create_run(&body, None).await?.body)
}

pub(super) async fn request_join(client: &Client, request: &JoinRun) -> Result<Run, Error> {
    Ok(client.ask(Call::idempotent_post("/v1/shared-runs", request)).await?.body)
}

/// Joins a shared run. With `is_limit`, the command must get no more than `allow`.
pub(super) async fn join(
    client: &Client,
    name: Reason,
    allow: &[Scope],
    is_limit: bool,
) -> Result<Run, Failure> {
    let run =
        request_join(client, &JoinRun::new(name, (!allow.is_empty()).then(|| allow.to_vec()), None)).await?;
    let is_asked = |scope: &Scope| allow.iter().any(|asked| asked.contains(scope));
    if is_limit && !run.allow.as_ref().is_some_and(|own| own.iter().all(is_asked)) {
        return Err(Failure::Usage(format!(
            "the shared run {} allows more than --allow, and one command cannot narrow it; repeat the first command's \
             --allow, leave it out, or use another name",
            run.id
        )));
    }
    Ok(run)
}

/// Keeps a run from ending as idle. One that is not shared ends that way only after the first such request.
pub(super) async fn keep(client: &Client, run: &Run, is_shared: bool) -> ! {
    tokio::time::sleep(if is_shared { REJOIN_INTERVAL } else { FIRST_REPORT }).await;
    loop {
        // Joining a run that has ended would create another.
        if client.api().run(run.id).await.is_ok_and(|found| found.body.state == run.state)
            && let Err(error) = request_join(
                client,
                &JoinRun::new(run.name.clone(), run.allow.clone(), (!is_shared).then_some(run.id)),
            )
            .await
        {
            tracing::debug!(%error, "failed to keep the run");
        }
        tokio::time::sleep(REJOIN_INTERVAL).await;
    }
}

pub(super) async fn end(client: &Client, run: &Run) {
    match client.api().end_run(run.id, Reason::shortened(&format!("{} has ended", run.name)), None).await {
        Ok(_) => {}
        // Another client has ended the run.
        Err(error) if error.problem().is_some() => tracing::debug!(%error, "the run has already ended"),
        Err(error) => output::note(&format!("note: {} could not be ended: {error}", run.id)),
    }
}
