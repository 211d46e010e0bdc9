//! Runs the gateway scenarios in `tests/scenarios`, whose `README.md` describes the language.
//!
//! Real gateway replicas and a real node share one thread and a virtual clock with scripted clients and a fake
//! upstream. The module is in this crate because only its unit tests can run a node without threads.
mod arguments;
mod cluster;
mod interleavings;
mod message;
mod requests;
mod script;
mod testbed;
mod upstream;
mod variables;

use crate::{raft::simulation::simulate, tasks::ExitPolicy};
use cluster::Node;
use futures_util::FutureExt;
use script::Script;
use std::{
    env, fs,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use testbed::Testbed;

fn directory() -> PathBuf {
    std::path::absolute("tests/scenarios").unwrap()
}

fn sorted_entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

/// tokio advances a paused clock to the next timer whenever no task is ready, even if a socket is. With a timer in
/// every millisecond, a message on loopback takes that long instead of running into its timeout.
async fn pace_clock() {
    loop {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Runs the selected scenarios of a script, each in its own tenant of one node. Returns how many it ran.
fn run(script: &mut Script, filter: &str, errors: &mut Vec<String>) -> usize {
    let mut prelude = Script::read(&directory().join("prelude.txt"));
    let Script { path, setup, scenarios } = script;
    let title = |name: &str| format!("{}: {name}", path.display());
    let mut selected: Vec<_> = scenarios.iter_mut().filter(|it| title(&it.name).contains(filter)).collect();
    if selected.is_empty() {
        return 0;
    }
    simulate(1, async |directory, tasks| {
        tasks.spawn("clock", ExitPolicy::Fine, pace_clock());
        let node = Node::start(directory, tasks).await;
        'scenarios: for (number, scenario) in selected.iter_mut().enumerate() {
            let mut testbed = Testbed::new(&node, directory, &format!("tenant-{number}")).await;
            for step in prelude.setup.iter_mut().chain(&mut *setup).chain(&mut scenario.steps) {
                let output = AssertUnwindSafe(testbed.step(&step.command, &step.block)).catch_unwind().await;
                let Ok(output) = output else {
                    errors.push(format!("{}: failed to run `{}`", title(&scenario.name), step.command));
                    continue 'scenarios;
                };
                step.actual = Some(output);
            }
            let last = scenario.steps.last_mut().expect("a scenario has steps");
            last.actual.get_or_insert_default().extend(testbed.unfinished());
            let has_output = scenario.steps.iter().any(|step| !step.output().is_empty());
            assert!(has_output, "{} checks nothing", title(&scenario.name));
        }
    });
    selected.len()
}

#[test]
fn gateway_scenarios_produce_their_recorded_output() {
    let (filter, started) = (env::var("RINGFENCE_SCENARIOS").unwrap_or_default(), Instant::now());
    let (mut count, mut differences) = (0, Vec::new());
    let groups = sorted_entries(&directory()).into_iter().filter(|path| path.is_dir());
    let files = groups.flat_map(|group| sorted_entries(&group));
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "txt")) {
        let mut script = Script::read(&path);
        count += run(&mut script, &filter, &mut differences);
        let found = script.differences();
        if env::var_os("RINGFENCE_REWRITE").is_some() && !found.is_empty() {
            fs::write(&path, script.to_string()).unwrap();
        } else {
            differences.extend(found);
        }
    }
    println!("ran {count} scenarios in {:?}", started.elapsed());
    assert!(count > 0, "no scenario matches RINGFENCE_SCENARIOS={filter}");
    assert!(
        differences.is_empty(),
        "{}\nIf the new output is right, record it with RINGFENCE_REWRITE=1.",
        differences.join("\n")
    );
}
