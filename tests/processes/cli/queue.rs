//! Waiting for a lease from the command line.
use crate::harness::{is_alive, local::Local, stderr, stdout, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    process::{Child, Command, Stdio},
};

const SCOPE: &str = "release/prod-eu";
/// Longer than any test.
const WAIT: [&str; 2] = ["--wait", "2m"];

fn quiet(mut command: Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn exec(local: &Local, run: Option<&str>, script: &str) -> Child {
    let mut command = local.command(&["lease", "exec", "--scope", SCOPE]);
    command.args(WAIT).args(run.map(|run| ["--run", run]).into_iter().flatten());
    command.args(["--", "sh", "-c", script]).current_dir(local.dir());
    quiet(command)
}

fn run(local: &Local, name: &str) -> String {
    local.json(&["run", "create", name])["id"].as_str().unwrap().to_owned()
}

fn acquire(local: &Local, run: &str, scope: &str) -> Value {
    local.json(&["lease", "acquire", "--run", run, "--scope", scope, "--ttl", "10m"])
}

fn acquire_waiting(local: &Local, run: &str, scope: &str) -> Child {
    let mut command = local.command(&["lease", "acquire", "--run", run, "--scope", scope]);
    command.args(WAIT).args(["--output", "json"]);
    quiet(command)
}

/// Waits until there are `count` waiters and returns them.
fn waiting(local: &Local, count: usize) -> Vec<Value> {
    let mut found = Vec::new();
    wait_for("so many wait", || {
        let listed = local.json(&["lease", "list", "--state", "waiting"]);
        found.clone_from(listed["items"].as_array().unwrap());
        found.len() == count
    });
    found
}

fn finish(child: Child) -> (Option<i32>, String, String) {
    let done = child.wait_with_output().unwrap();
    (done.status.code(), stdout(&done), stderr(&done))
}

#[test]
fn queued_commands_run_in_arrival_order() {
    let local = Local::start();
    let first =
        exec(&local, None, "until test -e go; do sleep 0.05; done; echo first $RINGFENCE_FENCE >> log");
    wait_for("the first one runs", || {
        !local.json(&["lease", "list", "--state", "held"])["items"].as_array().unwrap().is_empty()
    });
    let second = exec(&local, None, "echo second $RINGFENCE_FENCE >> log");
    waiting(&local, 1);
    let third = exec(&local, None, "echo third $RINGFENCE_FENCE >> log");
    waiting(&local, 2);
    fs::write(local.dir().join("go"), "").unwrap();
    for child in [third, second, first] {
        let (code, _, said) = finish(child);
        assert_eq!(code, Some(0), "{said}");
    }
    let log = fs::read_to_string(local.dir().join("log")).unwrap();
    let (names, fences): (Vec<&str>, Vec<u64>) = log
        .lines()
        .map(|line| line.split_once(' ').unwrap())
        .map(|(name, fence)| (name, fence.parse::<u64>().unwrap()))
        .unzip();
    assert_eq!(names, ["first", "second", "third"]);
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

#[test]
fn an_interrupt_while_waiting_leaves_the_queue_at_once() {
    let local = Local::start();
    let (holder, other) = (run(&local, "holder"), run(&local, "other"));
    let held = acquire(&local, &holder, SCOPE);
    let executes = || exec(&local, Some(&other), "touch ran");
    let acquires = || acquire_waiting(&local, &other, SCOPE);
    let begin: [(&dyn Fn() -> Child, Signal, i32); 2] =
        [(&executes, Signal::INT, 130), (&acquires, Signal::TERM, 143)];
    for (begin, signal, code) in begin {
        let child = begin();
        let waiter = waiting(&local, 1)[0]["id"].as_str().unwrap().to_owned();
        kill_process(Pid::from_child(&child), signal).unwrap();
        let (ended, _, said) = finish(child);
        assert_eq!(ended, Some(code), "{said}");
        let left = local.json(&["lease", "show", &waiter]);
        // An abandoned waiter would have the reason `expired`.
        assert_eq!(
            (left["state"].as_str(), left["reason"].as_str()),
            (Some("ended"), Some("released")),
            "{left}"
        );
        assert!(left["fence"].is_null());
    }
    assert!(!local.dir().join("ran").exists());
    local.json(&["lease", "release", held["id"].as_str().unwrap()]);
}

#[test]
fn wait_timeout_exits_3_and_reports_position_and_blockers() {
    let local = Local::start();
    let (holder, other) = (run(&local, "holder"), run(&local, "other"));
    let held = acquire(&local, &holder, SCOPE);
    let request = ["lease", "acquire", "--run", &other, "--scope", SCOPE, "--wait", "300ms"];
    let refused = local.command(&request).output().unwrap();
    assert_eq!(refused.status.code(), Some(3));
    let said = stderr(&refused);
    for part in ["write_set_conflict", "position at timeout: 1", "held", held["id"].as_str().unwrap()] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn deadlock_exits_3_and_shows_the_cycle() {
    let local = Local::start();
    let (a, b) = (run(&local, "a"), run(&local, "b"));
    let held = acquire(&local, &a, "svc/x");
    acquire(&local, &b, "svc/y");
    let waiter = acquire_waiting(&local, &b, "svc/x");
    waiting(&local, 1);
    let request = ["lease", "acquire", "--run", &a, "--scope", "svc/y", "--wait", "1m"];
    let refused = local.command(&request).output().unwrap();
    assert_eq!(refused.status.code(), Some(3));
    let said = stderr(&refused);
    for part in ["deadlock", "WAITS FOR", &a, &b, "svc/x", "svc/y"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    local.json(&["lease", "release", held["id"].as_str().unwrap()]);
    let (code, granted, said) = finish(waiter);
    assert_eq!(code, Some(0), "{said}");
    let granted: Value = serde_json::from_str(&granted).unwrap();
    assert_eq!((granted["state"].as_str(), granted["run"].as_str()), (Some("held"), Some(&*b)));
}

#[test]
fn tables_show_waiters_and_queue_positions() {
    let local = Local::start();
    let (holder, other) = (run(&local, "holder"), run(&local, "other"));
    let held = acquire(&local, &holder, SCOPE);
    let waiter = acquire_waiting(&local, &other, SCOPE);
    let id = waiting(&local, 1)[0]["id"].as_str().unwrap().to_owned();
    let row = |arguments: &[&str]| {
        let shown = stdout(&local.command(arguments).output().unwrap());
        let line = shown.lines().find(|line| line.contains(&id)).unwrap_or_else(|| panic!("{shown}"));
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let listed = row(&["lease", "list", "--state", "waiting"]);
    assert_eq!(listed[..5], [&*id, &*other, "waiting", "1", "-"]);
    let resource = row(&["resource", "show", SCOPE]);
    assert_eq!(resource[..6], [SCOPE, "exclusive", &*other, &*id, "1", "-"]);
    local.json(&["lease", "release", held["id"].as_str().unwrap()]);
    assert_eq!(finish(waiter).0, Some(0));
}

#[test]
fn key_can_be_cancelled_before_or_after_its_acquire() {
    let local = Local::start();
    let run = run(&local, "holder");
    let spec = |key: &str| {
        let mut command = local.command(&["lease", "acquire", "--run", &run, "--scope", SCOPE]);
        command.args(["--idempotency-key", key]).output().unwrap()
    };
    assert!(spec("k-1").status.success());
    let cancelled = local.json(&["lease", "cancel", "k-1", "--run", &run]);
    assert_eq!(cancelled["outcome"], "released");
    let prevented = local.command(&["lease", "cancel", "k-2", "--run", &run]).output().unwrap();
    assert!(stdout(&prevented).contains("prevented"), "{}", stdout(&prevented));
    let refused = spec("k-2");
    assert_eq!(refused.status.code(), Some(3), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("canceled"));
}

#[test]
fn waiter_is_granted_and_notified_when_a_killed_holders_lease_expires() {
    let local = Local::start();
    let (holder, other) = (run(&local, "holder"), run(&local, "other"));
    let mut command = local.command(&["lease", "exec", "--scope", SCOPE, "--ttl", "6s", "--run", &holder]);
    command.args(["--", "sh", "-c", "echo $$ > pid; exec sleep 600"]).current_dir(local.dir());
    let mut killed = quiet(command);
    let mut left = None;
    wait_for("the command runs", || {
        let text = fs::read_to_string(local.dir().join("pid")).unwrap_or_default();
        left = text.trim().parse().ok().and_then(Pid::from_raw);
        left.is_some()
    });
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_for("its supervisor stops the command", || !is_alive(left.unwrap()));
    let (code, granted, said) = finish(acquire_waiting(&local, &other, SCOPE));
    assert_eq!(code, Some(0), "{said}");
    let granted: Value = serde_json::from_str(&granted).unwrap();
    let previous = &granted["previous"][0];
    assert_eq!(
        (previous["run"].as_str(), previous["ended"].as_str()),
        (Some(&*holder), Some("expired")),
        "{granted}"
    );
}

#[test]
fn queued_commands_keep_waiting_when_their_node_is_killed() {
    let local = Local::start_three();
    let held = acquire(&local, &run(&local, "holder"), SCOPE);
    let first = exec(&local, None, "echo first >> log");
    waiting(&local, 1);
    let second = exec(&local, None, "echo second >> log");
    waiting(&local, 2);
    // Kill the node that all clients try first.
    kill_process(local.node_pids()[0], Signal::KILL).unwrap();
    local.json(&["lease", "release", held["id"].as_str().unwrap()]);
    for child in [first, second] {
        let (code, _, said) = finish(child);
        assert_eq!(code, Some(0), "{said}");
    }
    let log = fs::read_to_string(local.dir().join("log")).unwrap();
    assert_eq!(log.lines().count(), 2, "{log}");
}
