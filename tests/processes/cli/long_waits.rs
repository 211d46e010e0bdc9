//! Long waits, pools and extension from the command line.
use crate::harness::{local::Local, ringfence, stderr, stdout, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    process::{Child, Stdio},
};

const POOL: [&str; 4] = ["--one-of", "staging/a", "--one-of", "staging/b"];

fn id(object: &Value) -> &str {
    object["id"].as_str().unwrap()
}

/// Returns a lease of a new run.
fn hold(local: &Local, name: &str, scope: &str) -> Value {
    let run = local.json(&["run", "create", name]);
    local.json(&[
        "lease",
        "acquire",
        "--run",
        id(&run),
        "--scope",
        scope,
        "--ttl",
        "10m",
        "--purpose",
        "load test",
    ])
}

/// Starts a command, and returns once it has printed that it waits for `holder`.
fn start_waiting(local: &Local, arguments: &[&str], holder: &str) -> Child {
    let file = fs::File::create(local.dir().join("notes")).unwrap();
    let child = local.command(arguments).stdout(Stdio::piped()).stderr(file).spawn().unwrap();
    let note = format!("is held by `{holder}`");
    wait_for("the command reports its blocker", || notes(local).contains(&note));
    child
}

fn notes(local: &Local) -> String {
    fs::read_to_string(local.dir().join("notes")).unwrap()
}

fn finish(local: &Local, child: Child) -> String {
    let done = child.wait_with_output().unwrap();
    assert!(done.status.success(), "{}", notes(local));
    stdout(&done).trim().to_owned()
}

#[test]
fn a_command_waits_for_a_pool_and_reports_each_holder() {
    let local = Local::start();
    let (first, second) = (hold(&local, "nightly", "staging/a"), hold(&local, "hotfix", "staging/b"));
    let echo = ["--wait", "30m", "--", "sh", "-c", "echo $RINGFENCE_CHOSEN"];
    let waiter = start_waiting(&local, &[&["lease", "exec"][..], &POOL, &echo].concat(), "nightly");
    for part in ["waiting for the lease at position 1", "for `load test`"] {
        assert!(notes(&local).contains(part), "{}", notes(&local));
    }
    let listed = stdout(&local.command(&["lease", "list", "--state", "waiting"]).output().unwrap());
    assert!(listed.contains("one-of(staging/a:exclusive staging/b:exclusive)"), "{listed}");

    let mut emergency = local.command(&["lease", "acquire", "--role", "admin", "--scope", "staging/a"]);
    let taken = emergency.args(["--break-glass", "roll back"]).output().unwrap();
    assert!(taken.status.success(), "{}", stderr(&taken));
    assert_eq!(local.json(&["lease", "show", id(&first)])["state"], "ended");
    wait_for("the command reports another holder", || notes(&local).lines().count() > 1);

    local.json(&["lease", "release", id(&second)]);
    assert_eq!(finish(&local, waiter), "staging/b");
}

#[test]
fn a_command_gets_several_members_and_a_busy_lease_has_its_own_exit_code() {
    let local = Local::start();
    let exec = |script: &str| {
        let options =
            ["--one-of", "staging/c", "--count", "2", "--conflict-exit-code", "75", "--", "sh", "-c", script];
        local.command(&[&["lease", "exec"][..], &POOL, &options].concat()).output().unwrap()
    };
    hold(&local, "nightly", "staging/a");
    let done = exec("echo $RINGFENCE_CHOSEN; exit 3");
    assert_eq!(
        (stdout(&done).trim(), done.status.code()),
        ("staging/b staging/c", Some(3)),
        "{}",
        stderr(&done)
    );

    hold(&local, "hotfix", "staging/b");
    let busy = exec("echo started");
    assert_eq!((stdout(&busy).trim(), busy.status.code()), ("", Some(75)), "{}", stderr(&busy));
}

#[test]
fn a_suspended_command_is_told_that_it_lost_its_place() {
    let local = Local::start();
    let (held, run) = (hold(&local, "nightly", "staging/a"), local.json(&["run", "create", "deploy"]));
    let acquire = ["lease", "acquire", "--run", id(&run), "--scope", "staging/a", "--wait", "30m"];
    let waiter = start_waiting(&local, &acquire, "nightly");
    let is_queued = || local.json(&["lease", "list", "--state", "waiting"])["items"][0].is_object();

    kill_process(Pid::from_child(&waiter), Signal::STOP).unwrap();
    wait_for("the cluster drops the waiter", || !is_queued());
    kill_process(Pid::from_child(&waiter), Signal::CONT).unwrap();
    wait_for("the command queues again", is_queued);

    local.json(&["lease", "release", id(&held)]);
    finish(&local, waiter);
    assert_eq!(notes(&local).matches("lost its place").count(), 1, "{}", notes(&local));
}

#[test]
fn a_job_waits_for_a_pool_and_its_command_gets_the_member() {
    let local = Local::start();
    let run = local.json(&["run", "create", "nightly"]);
    let acquire =
        [&["lease", "acquire", "--run", id(&run), "--ttl", "10m", "--wait", "30m"][..], &POOL].concat();
    let (first, second) = (local.json(&acquire), local.json(&acquire));
    assert_eq!((first["chosen"].as_str(), second["chosen"].as_str()), (Some("staging/a"), Some("staging/b")));

    let assign = [&["job", "assign", "deploy", "--wait", "30m"][..], &POOL].concat();
    let waiter = start_waiting(&local, &assign, "nightly");
    local.json(&["lease", "release", id(&second)]);
    let job = finish(&local, waiter);

    let mut worker = local.command(&["exec", "--assignment", &job]);
    let done = worker.args(["--", "sh", "-c", "echo $RINGFENCE_CHOSEN"]).output().unwrap();
    assert_eq!(stdout(&done).trim(), "staging/b", "{}", stderr(&done));
}

#[test]
fn a_run_can_be_extended_and_its_end_names_the_remedy() {
    let local = Local::start();
    let run = local.json(&["run", "create", "long"]);
    let extended = local.json(&["run", "extend", id(&run), "--by", "2h"]);
    assert!(extended["expires_in_ms"].as_u64().unwrap() > 2 * 3_600_000, "{extended}");
    let refused = local.command(&["run", "extend", id(&run), "--by", "30d"]).output().unwrap();
    assert!(!refused.status.success() && stderr(&refused).contains("--by"), "{}", stderr(&refused));

    let run = local.json(&["run", "create", "short", "--lifetime", "8s"]);
    let mut command = local.command(&["lease", "exec", "--run", id(&run), "--scope", "staging/a"]);
    let lost = command.args(["--", "sleep", "600"]).output().unwrap();
    assert_eq!(lost.status.code(), Some(3), "{}", stderr(&lost));
    assert!(stderr(&lost).contains("ringfence run extend"), "{}", stderr(&lost));
    assert!(!stderr(&lost).contains("after 0 tries"), "{}", stderr(&lost));
}

#[test]
fn plan_refuses_a_pool() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("jobs.yaml");
    fs::write(&file, "jobs:\n  - name: deploy\n    pool: [{scope: staging/a, mode: exclusive}]\n").unwrap();
    let refused = ringfence().arg("plan").arg(&file).output().unwrap();
    assert!(
        !refused.status.success() && stderr(&refused).contains("cannot have a pool"),
        "{}",
        stderr(&refused)
    );
}
