//! Three tasks append to one note on hand-written routes with default settings, and retry after a rejection.
//!
//! A write loses an edit if it succeeds although the note has changed since its task's read result. At level 16 the
//! cluster checks writes as release 0.1.9 did, so the same schedules also show that the oracle finds such losses.
use super::{
    fakes::{Fake, fresh, parts},
    oracle::{Fault, Limit, Verdict},
    selected_seeds,
    site::Site,
};
use crate::{raft::simulation::simulate, scenarios::message::Message};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use ringfence_core::level;
use std::collections::{BTreeMap, VecDeque};

const TASKS: usize = 3;
const EDITS_PER_TASK: usize = 2;
const MAX_REQUESTS: usize = 500;
const ROUTES: &str = r#"
mode = "transparent"
routes = [
  { method = "GET", path = "/{name}", resource = "notes/{name}" },
  { method = "PUT", path = "/{name}", resource = "notes/{name}", action = "put" },
]"#;

/// A store without versions, which has one note at a time.
#[derive(Clone, Default)]
struct Note {
    text: Vec<u8>,
    writes: u64,
}

impl Fake for Note {
    const PRESET: &'static str = "";

    fn serve(&mut self, request: &Message) -> Message {
        if parts(request).0 == "PUT" {
            *self = Self { text: request.body.clone(), writes: self.writes + 1 };
        }
        Message { start: "200".into(), body: self.text.clone(), ..Message::default() }
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        self.text.extend(fresh(random).bytes());
        self.writes += 1;
    }

    fn writes(&self) -> u64 {
        self.writes
    }

    fn describe(&self) -> String {
        String::from_utf8_lossy(&self.text).into()
    }
}

#[derive(Clone, Copy)]
enum Action {
    /// Reads the note, and makes a new body from it.
    Draft,
    /// Reads the note, and keeps the old body.
    Look,
    Save,
}

/// The requests of an edit, and those after its first rejection. After a further one, the task starts over.
struct Team {
    name: &'static str,
    shares_run: bool,
    edit: &'static [Action],
    retry: &'static [Action],
}

const EDIT: &[Action] = &[Action::Draft, Action::Save];
const WITH_LOOK: &[Action] = &[Action::Draft, Action::Look, Action::Save];
const OWN_RUNS: Team = Team { name: "own runs", shares_run: false, edit: EDIT, retry: EDIT };
const BLIND_RETRIES: Team = Team { name: "blind retries", retry: &[Action::Look, Action::Save], ..OWN_RUNS };
const SECOND_READS: Team = Team { name: "second reads", edit: WITH_LOOK, retry: WITH_LOOK, ..OWN_RUNS };
const ONE_RUN: Team = Team { name: "one run", shares_run: true, ..OWN_RUNS };

#[derive(Default)]
struct Task {
    actions: VecDeque<Action>,
    held_read: Vec<u8>,
    is_retrying: bool,
    edits: usize,
}

#[derive(Debug, Default)]
struct Counts {
    writes: usize,
    rejections: usize,
    losses: BTreeMap<Verdict, usize>,
}

/// Lets each task make its edits of the note that `seed` names.
async fn run_seed(site: &Site<Note>, team: &Team, seed: u64, counts: &mut Counts) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut tasks: [Task; TASKS] = Default::default();
    let mut has_read_since_write = false;
    site.upstream().fake = Note::default();

    for _ in 0..MAX_REQUESTS {
        let open: Vec<_> = (0..TASKS).filter(|index| tasks[*index].edits < EDITS_PER_TASK).collect();
        if open.is_empty() {
            return;
        }
        if random.random_ratio(1, 20) {
            site.upstream().fake.write_outside(&mut random);
        }

        let index = open[random.random_range(0..open.len())];
        let (task, run) = (&mut tasks[index], if team.shares_run { 0 } else { index });
        if task.actions.is_empty() {
            task.actions.extend(team.edit);
        }
        let action = task.actions.pop_front().unwrap();

        if !matches!(action, Action::Save) {
            let response =
                site.send(run, Message { start: format!("GET /{seed}"), ..Message::default() }).await;
            assert_eq!(response.start, "200");
            if matches!(action, Action::Draft) {
                task.held_read = response.body;
            }
            has_read_since_write = true;
            continue;
        }

        let is_stale = site.upstream().fake.text != task.held_read;
        let body = [&task.held_read[..], format!(" {index}.{}", task.edits).as_bytes()].concat();
        let response =
            site.send(run, Message { start: format!("PUT /{seed}"), body, ..Message::default() }).await;
        if response.start == "412" {
            counts.rejections += 1;
            task.is_retrying = !task.is_retrying;
            task.actions.extend(if task.is_retrying { team.retry } else { team.edit });
            continue;
        }

        assert_eq!(response.start, "200");
        if is_stale {
            let verdict = if team.shares_run && has_read_since_write {
                Verdict::ExcusedLoss(Limit::ReadByOtherTask)
            } else {
                Verdict::Fault(Fault::LostUpdate)
            };
            *counts.losses.entry(verdict).or_default() += 1;
        }
        counts.writes += 1;
        (task.edits, task.is_retrying, has_read_since_write) = (task.edits + 1, false, false);
    }
    panic!("{}: the tasks did not finish with RINGFENCE_SEEDS={seed}", team.name);
}

fn run(team: &Team, level: u32) -> Counts {
    let counts = simulate(1, async |directory, tasks| {
        let (site, mut counts) = (Site::start(directory, tasks, ROUTES, level).await, Counts::default());
        for seed in selected_seeds() {
            run_seed(&site, team, seed, &mut counts).await;
        }
        counts
    });
    println!("{} at level {level}: {counts:?}", team.name);
    counts
}

fn has_fault(counts: &Counts) -> bool {
    counts.losses.contains_key(&Verdict::Fault(Fault::LostUpdate))
}

#[test]
fn tasks_with_their_own_runs_finish_without_a_lost_edit() {
    let counts = run(&OWN_RUNS, level::supported());
    assert!(!has_fault(&counts), "{counts:?}");
}

#[test]
fn blind_retries_second_reads_and_parallel_tasks_finish_without_the_losses_of_level_16() {
    for team in [BLIND_RETRIES, SECOND_READS, ONE_RUN] {
        let [before, now] = [level::QUEUE, level::supported()].map(|level| run(&team, level));
        assert!(!has_fault(&now), "{}: {now:?}", team.name);

        // A single seed, which is selected to reproduce a failure, need not have a conflict.
        assert!(has_fault(&before) || selected_seeds().count() == 1, "{}: {before:?}", team.name);
    }
}
