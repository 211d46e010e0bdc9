//! Executes a test run: starts a cluster and its workloads, injects faults one at a time and records the
//! history.
use crate::{
    access::Access,
    digests,
    faults::{Fault, Scenario},
    history::{Entry, Event, Header, Recorder, position},
    job_target::JobTarget,
    pressure::PressureWindow,
    target::Target,
    testbed::{Testbed, TestbedConfig},
    watch::{self, WatchProgress},
    workload::{self, Agent, RunContext},
};
use anyhow::{Context, Result, bail, ensure};
use rand::{RngExt, seq::SliceRandom};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Environment variable that selects the bug to inject into the nodes and the target.
const INJECTED_BUG_VARIABLE: &str = ringfence_protocol::planted::VARIABLE;
/// Range of the quiet period between faults.
const QUIET_PERIOD_MS: std::ops::Range<u64> = 500..2000;
/// Maximum wait for recovery after healing. It far exceeds the guaranteed time and only serves to end a stuck
/// run.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for agents to finish. Covers the longest queue wait, including retries.
const AGENT_STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum wait for the final state digests and journals.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum wait for the watch stream to catch up. If no lease changes, the stream reports progress only every
/// 15 s.
const WATCH_TIMEOUT: Duration = Duration::from_secs(25);
/// The feature level of the previous release.
const PREVIOUS_LEVEL: u64 = 18;
/// The feature level of this build. It equals the previous one until a change adds a level.
const NEWEST_LEVEL: u64 = 18;

/// Configuration of a test run.
#[derive(Debug, Clone)]
pub(crate) struct RunConfig {
    pub(crate) seed: u64,
    /// Faults to inject repeatedly, in random order, until `time` has elapsed.
    pub(crate) faults: Vec<Fault>,
    pub(crate) time: Duration,
    /// Number of nodes.
    pub(crate) nodes: u64,
    /// Holders that crash instead of releasing, per 1,000 leases, in addition to the workloads' own crash
    /// rate.
    pub(crate) dying: u32,
    /// The previous release's binary, which the cluster starts on. Each node is upgraded when it next restarts.
    pub(crate) upgrade_from: Option<PathBuf>,
}

impl RunConfig {
    pub(crate) fn new(faults: &[Fault], time: Duration, seed: u64) -> Self {
        Self { seed, faults: faults.to_vec(), time, nodes: 3, dying: 0, upgrade_from: None }
    }

    /// Returns the command line that repeats this run.
    pub(crate) fn command(&self) -> String {
        if let Some(old) = &self.upgrade_from {
            return format!("ringfence-chaos upgrade --from {} --seed {}", old.display(), self.seed);
        }
        let names: Vec<_> = self.faults.iter().map(|fault| fault.name()).collect();
        let (names, seconds, seed) = (names.join(" "), self.time.as_secs(), self.seed);
        let mut command = format!("ringfence-chaos run {names} --seconds {seconds} --seed {seed}");
        if self.nodes != 3 {
            command.push_str(&format!(" --nodes {}", self.nodes));
        }
        if self.dying > 0 {
            command.push_str(&format!(" --dying {}", self.dying));
        }
        command
    }
}

/// Executes a run and writes the history and node logs to `out`.
pub(crate) async fn run(config: &RunConfig, program: &Path, out: &Path) -> Result<Vec<Entry>> {
    fs::create_dir_all(out)?;
    let recorder = Arc::new(Recorder::create(&out.join("history.jsonl"))?);
    let directory = tempfile::Builder::new().prefix("ringfence-chaos-").tempdir()?;
    let plan = config
        .faults
        .iter()
        .map(|fault| fault.testbed_config())
        .reduce(TestbedConfig::merge)
        .unwrap_or_default();
    let plan = TestbedConfig { nodes: config.nodes, ..plan };
    let mut testbed = Testbed::start(
        &plan,
        config.upgrade_from.as_deref().unwrap_or(program),
        directory.path(),
        Arc::clone(&recorder),
    )?;
    testbed.set_program(program);
    recorder.record(Event::Began(Header {
        seed: config.seed,
        command: config.command(),
        faults: config.faults.iter().map(|fault| fault.name().to_owned()).collect(),
        nodes: plan.nodes,
        bed: testbed.kind().to_owned(),
        planted: std::env::var(INJECTED_BUG_VARIABLE).ok(),
    }));
    let logs = testbed.logs();
    let stretch = PressureWindow::begin();
    let played = perform(config, plan.nodes, testbed, directory.path(), &recorder).await;
    copy_logs(&logs, out)?;
    played?;
    recorder.record(Event::Finished { waited_percent: stretch.percent() });
    Ok(recorder.finish()?)
}

/// Copies the node logs to the output directory.
fn copy_logs(logs: &[PathBuf], out: &Path) -> Result<()> {
    for log in logs.iter().filter(|log| log.exists()) {
        fs::copy(log, out.join(log.file_name().context("the log path has no file name")?))?;
    }
    Ok(())
}

async fn perform(
    config: &RunConfig,
    nodes: u64,
    testbed: Testbed,
    directory: &Path,
    recorder: &Arc<Recorder>,
) -> Result<()> {
    let members: Vec<_> = (1..=nodes).collect();
    let access = Access::new(testbed.urls(), members.clone());
    access.client_faults.dying.store(config.dying, Ordering::Relaxed);
    access.issue_credential().await?;
    let status = access.wait_for_leader(&members).await?;
    let keys = access.operator()?.jwks().await?.body;
    let job_target = JobTarget::open(status.cluster, keys.clone())?;
    let target = Target::open(&directory.join("target.sqlite"), status.cluster, keys)?;
    let over = CancellationToken::new();
    let stage = Arc::new(RunContext {
        recorder: Arc::clone(recorder),
        access,
        target,
        job_target,
        seed: config.seed,
        over: over.clone(),
        is_suspended: tokio::sync::watch::Sender::new(false),
    });
    let progress: Arc<WatchProgress> = Arc::default();
    let mut onlookers = JoinSet::new();
    onlookers.spawn(watch::follow_log(Arc::clone(&stage), Arc::clone(&progress)));
    onlookers.spawn(watch::monitor_lag(Arc::clone(&stage), testbed.pids()));
    let latest = Arc::default();
    for node in testbed.ids() {
        onlookers.spawn(watch::poll_leader(Arc::clone(&stage), node, Arc::clone(&latest)));
    }
    let ids = testbed.ids();
    let mut scenario = Scenario::new(testbed, Arc::clone(&stage), members);
    if config.upgrade_from.is_some() {
        // The previous release serves requests while its level still rises, but the client assumes its features.
        wait_for_level(&scenario, PREVIOUS_LEVEL).await?;
    }
    let agents = workload::spawn_agents(&stage, &ids);
    let mut prober = Agent::new(Arc::clone(&scenario.stage), "probe", 999);
    let played = match config.upgrade_from {
        Some(_) => upgrade(config, &mut scenario, &mut prober).await,
        None => faults(config, &mut scenario, &mut prober).await,
    };
    over.cancel();
    join_agents(agents).await?;
    played?;
    record_final_state(&scenario, &progress).await?;
    onlookers.shutdown().await;
    scenario.restore_last_backup().await;
    Ok(())
}

/// Follows the upgrade guide: replaces the nodes while the level is held, and restarts them without the hold. Then runs
/// the faults, and checks that the level did not fall.
async fn upgrade(config: &RunConfig, scenario: &mut Scenario, prober: &mut Agent) -> Result<()> {
    /// Long enough for the previous release to write snapshots.
    const WARM_UP: Duration = Duration::from_secs(8);
    tokio::time::sleep(WARM_UP).await;

    scenario.testbed.hold_level(Some(PREVIOUS_LEVEL));
    ensure!(scenario.run_fault(Fault::RollingRestart).await?, "the rolling upgrade did not complete");
    ensure!(probe(prober).await, "no lease was granted after the rolling upgrade");
    let held = wait_for_level(scenario, PREVIOUS_LEVEL).await?;
    ensure!(held == PREVIOUS_LEVEL, "the feature level rose to {held} while it was held at {PREVIOUS_LEVEL}");

    scenario.testbed.hold_level(None);
    ensure!(
        scenario.run_fault(Fault::RollingRestart).await?,
        "the restart without the hold did not complete"
    );
    ensure!(probe(prober).await, "no lease was granted after the restart without the hold");
    let raised = wait_for_level(scenario, NEWEST_LEVEL).await?;

    faults(config, scenario, prober).await?;
    wait_for_level(scenario, raised).await.map(drop)
}

/// Waits until every member reports at least this feature level, and returns the lowest.
async fn wait_for_level(scenario: &Scenario, level: u64) -> Result<u64> {
    let started = Instant::now();
    loop {
        let lowest = scenario.feature_level().await;
        if lowest >= level {
            return Ok(lowest);
        }
        ensure!(
            started.elapsed() < RECOVERY_TIMEOUT,
            "a member is at feature level {lowest} instead of {level} after {RECOVERY_TIMEOUT:?}"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Injects faults one at a time until the time limit, an unexpected node exit or a failed recovery.
async fn faults(config: &RunConfig, scenario: &mut Scenario, prober: &mut Agent) -> Result<()> {
    let started = Instant::now();
    let mut order = Vec::new();
    loop {
        let calm = Duration::from_millis(scenario.random.random_range(QUIET_PERIOD_MS));
        tokio::time::sleep(calm).await;
        if started.elapsed() >= config.time {
            return Ok(());
        }
        if order.is_empty() {
            order.clone_from(&config.faults);
            order.shuffle(&mut scenario.random);
        }
        let Some(fault) = order.pop() else { continue };
        scenario.run_fault(fault).await?;
        scenario.stage.ensure_credential().await?;
        if !probe(prober).await || !scenario.is_healthy().await? {
            return Ok(());
        }
    }
}

/// Returns whether a free scope can be acquired before the timeout. The checkers enforce the actual recovery
/// limit.
async fn probe(agent: &mut Agent) -> bool {
    let granted = async {
        loop {
            let scope = format!("probe/{}", agent.random.random::<u64>());
            if let Some(held) = agent.lock(&scope, 1000, 0).await {
                return agent.release(&held).await;
            }
        }
    };
    tokio::time::timeout(RECOVERY_TIMEOUT, granted).await.is_ok()
}

async fn join_agents(mut agents: JoinSet<()>) -> Result<()> {
    let all = async {
        while let Some(ended) = agents.join_next().await {
            ended.context("an agent panicked")?;
        }
        Ok(())
    };
    match tokio::time::timeout(AGENT_STOP_TIMEOUT, all).await {
        Ok(ended) => ended,
        Err(_) => bail!("{} agents did not finish within {AGENT_STOP_TIMEOUT:?}", agents.len()),
    }
}

/// Waits for the watch stream to catch up, then records the final state.
async fn record_final_state(scenario: &Scenario, progress: &WatchProgress) -> Result<()> {
    let stage = &scenario.stage;
    let last = stage.access.orchestrator()?.cluster().await.ok().map(|status| status.body.revision);
    if let Some(revision) = last {
        let (_, index) = position(&revision).context("the revision has no log index")?;
        if !watch::wait_for_revision(progress, &revision, WATCH_TIMEOUT).await {
            stage.recorder.record(Event::Gap { why: format!("timed out waiting for revision {revision}") });
        }
        digests::record_states(scenario, index, DIGEST_TIMEOUT).await?;
        digests::record_journals(scenario, DIGEST_TIMEOUT).await?;
    }
    stage.record_leases().await?;
    stage.record_intents().await?;
    stage.job_target.record_rows(&stage.recorder)?;
    stage.target.record_ledger(&stage.recorder).await
}
