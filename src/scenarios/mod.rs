//! Runs the gateway scenarios in `tests/scenarios`, whose `README.md` describes the language.
//!
//! Real gateway replicas and a real node share one thread and a virtual clock with scripted clients and a fake
//! upstream. The module is in this crate because only its unit tests can run a node without threads.
mod arguments;
mod cluster;
mod interleavings;
mod json_rpc;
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
    cell::Cell,
    env, fs,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    time::Duration,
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

thread_local! {
    static PACE: Cell<Duration> = const { Cell::new(Duration::from_millis(1)) };
}

/// Runs work that takes a long time and uses no socket, without a timer in every millisecond.
async fn unpaced(work: impl Future<Output = ()>) {
    let (usual, slow) = (PACE.get(), Duration::from_millis(500));
    PACE.set(slow);
    work.await;
    PACE.set(usual);
    tokio::time::sleep(slow).await;
}

/// tokio advances a paused clock to the next timer whenever no task is ready, even if a socket is. With a timer in
/// every millisecond, a message on loopback takes that long instead of running into its timeout.
async fn pace_clock() {
    loop {
        tokio::time::sleep(PACE.get()).await;
    }
}

fn is_selected(path: &Path, name: &str) -> bool {
    format!("{}: {name}", path.display()).contains(&env::var("RINGFENCE_SCENARIOS").unwrap_or_default())
}

/// Runs the selected scenarios of a script, each in its own tenant of one node.
fn run(script: &mut Script, errors: &mut Vec<String>) {
    let mut prelude = Script::read(&directory().join("prelude.txt"));
    let Script { path, setup, scenarios } = script;
    let title = |name: &str| format!("{}: {name}", path.display());
    let mut selected: Vec<_> = scenarios.iter_mut().filter(|it| is_selected(path, &it.name)).collect();
    if selected.is_empty() {
        return;
    }
    simulate(1, async |directory, tasks| {
        tasks.spawn("clock", ExitPolicy::Fine, pace_clock());
        let node = Node::start(directory, tasks, ringfence_core::level::supported()).await;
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
}

fn scripts(group: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    sorted_entries(group)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
}

fn check_group(group: &str) {
    // The expected output of these comes from real tools and servers, so this interpreter must not replace it.
    let is_recorded = group == "collisions";
    let may_rewrite = env::var_os("RINGFENCE_REWRITE").is_some() && !is_recorded;

    let mut differences = Vec::new();
    for path in scripts(&directory().join(group)) {
        let mut script = Script::read(&path);
        run(&mut script, &mut differences);
        let found = script.differences();
        if may_rewrite && !found.is_empty() {
            fs::write(&path, script.to_string()).unwrap();
        } else {
            differences.extend(found);
        }
    }

    let remedy = if is_recorded { "the command at the top of the file" } else { "RINGFENCE_REWRITE=1" };
    assert!(
        differences.is_empty(),
        "{}\nIf the new output is right, record it with {remedy}.",
        differences.join("\n")
    );
}

/// Defines one test for each directory of scenarios, so that they run in parallel.
macro_rules! groups {
    ($($group:ident),*) => {
        const GROUPS: &[&str] = &[$(stringify!($group)),*];
        $(
            #[test]
            fn $group() {
                check_group(stringify!($group));
            }
        )*
    };
}

groups!(aging, check, collisions, explicit, mcp, policy, transparent);

#[test]
fn every_script_is_in_a_group_and_the_filter_selects_a_scenario() {
    let mut selected = 0;
    for group in sorted_entries(&directory()).iter().filter(|path| path.is_dir()) {
        for path in scripts(group) {
            assert!(GROUPS.iter().any(|name| group.ends_with(name)), "add {} to `groups!`", group.display());
            selected +=
                Script::read(&path).scenarios.iter().filter(|it| is_selected(&path, &it.name)).count();
        }
    }
    assert!(selected > 0, "no scenario matches RINGFENCE_SCENARIOS");
}
