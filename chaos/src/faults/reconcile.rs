//! Steps 6 and 7 of `docs/operating/restore.md`, which an operator takes while the restore's freeze stops the agents.
use super::Scenario;
use crate::workload::{Agent, RunContext, entry, job_request};
use anyhow::{Context, Result, ensure};
use ringfence_client::Call;
use ringfence_protocol::{
    Mode,
    api::{FreezeStatus, HistoryOutcome, JobState, SetFreeze},
};
use std::{collections::BTreeSet, sync::Arc};

/// `rows_before_backup` is the number of rows that the target of the jobs had when the backup began.
pub(super) async fn reconcile(scenario: &Scenario, rows_before_backup: usize) -> Result<()> {
    let stage = &scenario.stage;
    show_new_grant(stage, &format!("restore/{}", scenario.number)).await?;

    let lost_rows = stage.job_target.rows()?.into_iter().skip(rows_before_backup);
    let mut jobs: BTreeSet<(u32, u32)> = lost_rows.map(|(agent, job, _)| (agent, job)).collect();
    for canceled in stage.access.orchestrator()?.jobs().state(JobState::Canceled).await? {
        let (agent, job) = canceled.job.as_str().split_once('/').context("a job's name has no agent")?;
        jobs.insert((agent.parse()?, job.parse()?));
    }
    for (agent, job) in jobs {
        redo_or_cancel(stage, agent, job).await.with_context(|| format!("job {job} of agent {agent}"))?;
    }

    // The pools' workload has freezes of its own, which must stay.
    let admin = stage.access.admin().await?;
    let status: FreezeStatus = admin.ask(Call::get("/v1/freeze")).await?.body;
    let numbers = status.freezes.iter().filter(|it| it.scope.is_none()).map(|it| it.number).collect();
    let lift = SetFreeze::lift("targets checked".parse()?, numbers);
    admin.ask::<FreezeStatus>(Call::post("/v1/freeze", &lift)).await?;
    Ok(())
}

/// Makes both targets reject the old grants, so that no delayed write lands after their rows were read.
async fn show_new_grant(stage: &Arc<RunContext>, resource: &str) -> Result<()> {
    let mut operator = Agent::new(Arc::clone(stage), "operator", 998);
    let held = operator.lock(resource, 10_000, 0).await.context("the restored cluster granted no lease")?;
    stage.job_target.observe(&held.grant)?;
    let has_written = operator.write(&held, &resource.parse()?, 0).await;
    ensure!(!has_written, "the restore's freeze did not stop a write");
    operator.release(&held).await;
    Ok(())
}

/// Redoes an unfinished job if its history has all of its writes. Cancels any other, and does its remaining work by hand.
async fn redo_or_cancel(stage: &RunContext, agent: u32, number: u32) -> Result<()> {
    let (client, mut request) = (stage.access.orchestrator()?, job_request(agent.into(), number)?);

    // A job from after the backup must be assigned before it can be canceled, and the agent's next job may hold its
    // write set. If the cluster knows the job, it rejects this request.
    let mut placeholder = request.clone();
    placeholder.write_set = vec![entry(&format!("unused/{agent}/{number}"), Mode::Exclusive)];
    let assigned = client.assign_job(&placeholder).await.map(drop);
    let listed = client.jobs().name(request.job.as_str()).await?;
    let id = listed.last().with_context(|| format!("the job is not listed after {assigned:?}"))?.id;

    let history = client.job(id).await?.body.history;
    let sent = history.iter().filter(|it| it.outcome != HistoryOutcome::NotDone);
    let recorded: Vec<String> = sent.filter_map(|it| it.name.as_ref().map(ToString::to_string)).collect();
    let written = stage.job_target.actions(agent.into(), number)?;
    let remaining: &[&str] = match written.last().map(String::as_str) {
        Some("ship") => &[],
        Some("pay") => &["ship"],
        Some("reserve") => &["pay", "ship"],
        _ => &["reserve", "pay", "ship"],
    };

    if recorded.starts_with(&written) && !remaining.is_empty() {
        request.redo = true;
        client.assign_job(&request).await?;
        return Ok(());
    }
    client.cancel_job(id).await?;
    remaining.iter().try_for_each(|action| stage.job_target.append_by_hand(agent, number, action))
}
