//! One run: a cluster, agents at work, one fault after the other, and a history of it all.
use crate::{
    access::Access,
    bed::{Bed, Plan},
    digests,
    faults::{Fault, Scene},
    history::{Entry, Event, Header, Recorder, position},
    pressure::Stretch,
    target::Target,
    watch::{self, Heard},
    workload::{self, Agent, Stage},
};
use anyhow::{Context, Result, bail};
use rand::{RngExt, seq::SliceRandom};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Names the bug that nodes and target are to have.
const PLANTED: &str = ringfence_protocol::planted::VARIABLE;
/// How long nothing is done to the cluster between two faults.
const CALM_MS: std::ops::Range<u64> = 500..2000;
/// How long a healed cluster is waited for. What is promised is much less; this only ends a run that is lost.
const HEAL_LIMIT: Duration = Duration::from_secs(30);
/// How long agents may take to finish what they are at: the longest wait with all its tries.
const GO_HOME: Duration = Duration::from_secs(20);
/// How long the last events and digests may take.
const SETTLE: Duration = Duration::from_secs(15);
/// How long it may take until all has been told: of entries in which no lease changed a stream tells every 15 s only.
const TOLD: Duration = Duration::from_secs(25);

/// What is to be played.
#[derive(Debug, Clone)]
pub(crate) struct Play {
    pub(crate) seed: u64,
    /// In the order of chance, again and again, until the time is up.
    pub(crate) faults: Vec<Fault>,
    pub(crate) time: Duration,
    /// How many nodes the cluster has.
    pub(crate) nodes: u64,
    /// Of a thousand leases, how many have a holder that dies instead of giving them back, beside those that do anyway.
    pub(crate) dying: u32,
    /// An older binary that the cluster starts on. Each node is upgraded when it next restarts.
    pub(crate) upgrade_from: Option<PathBuf>,
}

impl Play {
    pub(crate) fn new(faults: &[Fault], time: Duration, seed: u64) -> Self {
        Self { seed, faults: faults.to_vec(), time, nodes: 3, dying: 0, upgrade_from: None }
    }

    /// What plays it again.
    pub(crate) fn command(&self) -> String {
        if let Some(old) = &self.upgrade_from {
            return format!("ringfence-chaos upgrade --from {} --seed {}", old.display(), self.seed);
        }
        let names: Vec<_> = self.faults.iter().map(|fault| fault.name()).collect();
        let (names, seconds, seed) = (names.join(" "), self.time.as_secs(), self.seed);
        let mut command = format!("ringfence-chaos play {names} --seconds {seconds} --seed {seed}");
        if self.nodes != 3 {
            command.push_str(&format!(" --nodes {}", self.nodes));
        }
        if self.dying > 0 {
            command.push_str(&format!(" --dying {}", self.dying));
        }
        command
    }
}

/// Plays it, with the history and the nodes' logs in `out`.
pub(crate) async fn run(play: &Play, program: &Path, out: &Path) -> Result<Vec<Entry>> {
    fs::create_dir_all(out)?;
    let recorder = Arc::new(Recorder::create(&out.join("history.jsonl"))?);
    let folder = tempfile::Builder::new().prefix("ringfence-chaos-").tempdir()?;
    let plan = play.faults.iter().map(|fault| fault.bed()).reduce(Plan::and).unwrap_or_default();
    let plan = Plan { nodes: play.nodes, ..plan };
    let mut bed = Bed::start(
        &plan,
        play.upgrade_from.as_deref().unwrap_or(program),
        folder.path(),
        Arc::clone(&recorder),
    )?;
    bed.set_program(program);
    recorder.note(Event::Began(Header {
        seed: play.seed,
        command: play.command(),
        faults: play.faults.iter().map(|fault| fault.name().to_owned()).collect(),
        nodes: plan.nodes,
        bed: bed.kind().to_owned(),
        planted: std::env::var(PLANTED).ok(),
    }));
    let logs = bed.logs();
    let stretch = Stretch::begin();
    let played = perform(play, plan.nodes, bed, folder.path(), &recorder).await;
    keep(&logs, out)?;
    played?;
    recorder.note(Event::Finished { waited_percent: stretch.percent() });
    Ok(recorder.finish()?)
}

/// Copies the nodes' logs to where the history is.
fn keep(logs: &[PathBuf], out: &Path) -> Result<()> {
    for log in logs.iter().filter(|log| log.exists()) {
        fs::copy(log, out.join(log.file_name().context("a log has a name")?))?;
    }
    Ok(())
}

async fn perform(play: &Play, nodes: u64, bed: Bed, folder: &Path, recorder: &Arc<Recorder>) -> Result<()> {
    let members: Vec<_> = (1..=nodes).collect();
    let access = Access::new(bed.urls(), members.clone());
    access.mishaps.dying.store(play.dying, Ordering::Relaxed);
    access.renew().await?;
    let status = access.settled(&members).await?;
    let keys = access.operator()?.jwks().await?.body;
    let target = Target::open(&folder.join("target.sqlite"), status.cluster, keys)?;
    let over = CancellationToken::new();
    let stage = Arc::new(Stage {
        recorder: Arc::clone(recorder),
        access,
        target,
        seed: play.seed,
        over: over.clone(),
    });
    let heard: Arc<Heard> = Arc::default();
    let mut onlookers = JoinSet::new();
    onlookers.spawn(watch::follow_log(Arc::clone(&stage), Arc::clone(&heard)));
    onlookers.spawn(watch::mind_the_lag(Arc::clone(&stage), bed.pids()));
    let latest = Arc::default();
    for node in bed.ids() {
        onlookers.spawn(watch::look_at(Arc::clone(&stage), node, Arc::clone(&latest)));
    }
    let agents = workload::begin(&stage, &bed.ids());
    let mut scene = Scene::new(bed, Arc::clone(&stage), members);
    let played = match play.upgrade_from {
        Some(_) => upgrade(play, &mut scene).await,
        None => faults(play, &mut scene).await,
    };
    over.cancel();
    go_home(agents).await?;
    played?;
    end(&scene, &heard).await
}

/// Upgrades the nodes one by one, runs the faults, and checks that the feature level rose.
async fn upgrade(play: &Play, scene: &mut Scene) -> Result<()> {
    /// Long enough for the old release to write snapshots and reach its own feature level.
    const WARM_UP: Duration = Duration::from_secs(8);
    tokio::time::sleep(WARM_UP).await;
    let before = scene.feature_level().await;
    anyhow::ensure!(scene.play(Fault::RollingRestart).await?, "the rolling upgrade did not complete");
    faults(play, scene).await?;
    let after = scene.feature_level().await;
    anyhow::ensure!(before > 0 && after > before, "the feature level went from {before} to {after}");
    Ok(())
}

/// One fault after the other, until the time is up or something is so wrong that it has to be looked at.
async fn faults(play: &Play, scene: &mut Scene) -> Result<()> {
    let started = Instant::now();
    let mut last = Agent::new(Arc::clone(&scene.stage), "probe", 999);
    let mut order = Vec::new();
    loop {
        let calm = Duration::from_millis(scene.random.random_range(CALM_MS));
        tokio::time::sleep(calm).await;
        if started.elapsed() >= play.time {
            return Ok(());
        }
        if order.is_empty() {
            order.clone_from(&play.faults);
            order.shuffle(&mut scene.random);
        }
        let Some(fault) = order.pop() else { continue };
        scene.play(fault).await?;
        scene.stage.keep_pass().await?;
        if !probe(&mut last).await || !scene.all_well().await? {
            return Ok(());
        }
    }
}

/// Whether something that is free is granted before long. How long it may take is for the checkers to say.
async fn probe(agent: &mut Agent) -> bool {
    let granted = async {
        loop {
            let scope = format!("probe/{}", agent.random.random::<u64>());
            if let Some(held) = agent.lock(&scope, 1000, 0).await {
                return agent.release(&held).await;
            }
        }
    };
    tokio::time::timeout(HEAL_LIMIT, granted).await.is_ok()
}

async fn go_home(mut agents: JoinSet<()>) -> Result<()> {
    let all = async {
        while let Some(ended) = agents.join_next().await {
            ended.context("an agent panicked")?;
        }
        Ok(())
    };
    match tokio::time::timeout(GO_HOME, all).await {
        Ok(ended) => ended,
        Err(_) => bail!("{} agents did not finish within {GO_HOME:?}", agents.len()),
    }
}

/// Waits until everything has been told, and notes what can only be known now.
async fn end(scene: &Scene, heard: &Heard) -> Result<()> {
    let stage = &scene.stage;
    let last = stage.access.orchestrator()?.cluster().await.ok().map(|status| status.body.revision);
    if let Some(revision) = last {
        let (_, index) = position(&revision).context("a revision has a position")?;
        if !watch::heard_of(heard, &revision, TOLD).await {
            stage.recorder.note(Event::Gap { why: format!("nothing was told up to {revision}") });
        }
        digests::note(scene, index, SETTLE).await?;
        digests::note_journals(scene, SETTLE).await?;
    }
    stage.note_leases().await?;
    stage.note_intents().await?;
    stage.target.note_ledger(&stage.recorder).await
}
