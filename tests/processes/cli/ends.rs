//! Lease termination and renewal from the command line.
use crate::harness::{is_alive, local::Local, stderr, stdout, wait_for};
use rustix::process::Pid;
use serde_json::Value;
use std::{
    fs,
    process::{Command, Stdio},
};

const SCOPE: &str = "release/prod-eu";

fn exec(local: &Local, options: &[&str], script: &str) -> Command {
    let mut command = local.command(&["lease", "exec", "--scope", SCOPE]);
    command.args(options).args(["--", "sh", "-c", script]).current_dir(local.dir());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(local: &Local, name: &str) -> String {
    local.json(&["run", "create", name])["id"].as_str().unwrap().to_owned()
}

fn acquire(local: &Local, run: &str, options: &[&str]) -> Value {
    let mut arguments = vec!["lease", "acquire", "--run", run, "--scope", SCOPE];
    arguments.extend(options);
    local.json(&arguments)
}

/// A command with a detached child. Both ignore SIGTERM.
const DEAF_FAMILY: &str = r#"setsid sh -c 'trap "" TERM; echo $$ >> pids; for i in $(seq 600); do sleep 0.1; done' >/dev/null 2>&1 &
    trap "" TERM; echo $$ >> pids; echo $RINGFENCE_LEASE > lease; while :; do sleep 0.1; done"#;

/// Asserts that the process tree is stopped and the lease released before the cluster would end it.
///
/// SIGKILL precedes that end by a tenth of the limit, which must cover a stall of this machine.
fn is_stopped_in_time(options: &[&str], expected: &str) {
    let local = Local::start();
    let child = exec(&local, options, DEAF_FAMILY).spawn().unwrap();
    let mut family = Vec::new();
    wait_for("the command runs", || {
        let text = fs::read_to_string(local.dir().join("pids")).unwrap_or_default();
        family = text.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect();
        family.len() == 2
    });
    let done = child.wait_with_output().unwrap();
    assert!(!family.into_iter().any(is_alive));
    assert_eq!(done.status.code(), Some(3), "{}", stderr(&done));
    assert!(stderr(&done).contains(expected), "{}", stderr(&done));
    let lease = fs::read_to_string(local.dir().join("lease")).unwrap();
    assert_eq!(local.json(&["lease", "show", lease.trim()])["reason"], "released");
}

#[test]
fn max_hold_stops_the_process_tree_before_the_lease_ends() {
    is_stopped_in_time(&["--ttl", "1m", "--max-hold", "25s"], "max_hold_ms");
}

#[test]
fn stall_stops_the_process_tree_before_the_lease_ends() {
    is_stopped_in_time(&["--ttl", "1m", "--stall", "25s"], "no progress");
}

#[test]
fn a_command_that_reports_progress_keeps_its_lease_beyond_the_stall_time() {
    let local = Local::start();
    let script = r#"for i in $(seq 48); do echo $i > "$RINGFENCE_PROGRESS_FILE"; sleep 0.25; done"#;
    let done = exec(&local, &["--ttl", "1m", "--stall", "10s"], script).output().unwrap();
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    let plain = exec(&local, &[], r#"test -z "$RINGFENCE_PROGRESS_FILE""#).output().unwrap();
    assert_eq!(plain.status.code(), Some(0), "only where it is needed");
}

#[test]
fn revoke_stops_the_command_only_with_the_matching_fence() {
    let local = Local::start();
    let script = "echo $RINGFENCE_LEASE $RINGFENCE_FENCE > lease; while :; do sleep 0.1; done";
    let child = exec(&local, &["--ttl", "10s"], script).spawn().unwrap();
    let mut words = Vec::new();
    wait_for("the command runs", || {
        let text = fs::read_to_string(local.dir().join("lease")).unwrap_or_default();
        words = text.split_whitespace().map(str::to_owned).collect();
        words.len() == 2
    });
    let revoke = |fence: &str| {
        let mut command = local.command(&["lease", "revoke", &words[0], "--fence", fence]);
        command.args(["--reason", "needed elsewhere"]).output().unwrap()
    };
    let other: u64 = words[1].parse::<u64>().unwrap() + 1;
    let stale = revoke(&other.to_string());
    assert_eq!(stale.status.code(), Some(3), "{}", stderr(&stale));
    assert!(stderr(&stale).contains("stale_fence"), "{}", stderr(&stale));
    let revoked = revoke(&words[1]);
    assert!(revoked.status.success(), "{}", stderr(&revoked));
    assert!(stdout(&revoked).contains("revoked"), "{}", stdout(&revoked));
    let done = child.wait_with_output().unwrap();
    assert_eq!(done.status.code(), Some(3), "{}", stderr(&done));
    assert!(stderr(&done).contains("revoked"), "{}", stderr(&done));
}

#[test]
fn heartbeat_renews_all_leases_and_lists_stalling_ones() {
    let local = Local::start();
    let run = run(&local, "holder");
    let stalling = acquire(&local, &run, &["--stall", "10m", "--ttl", "10m"]);
    let (stalling, plain) = (stalling["id"].as_str().unwrap(), {
        let options = ["lease", "acquire", "--run", &run, "--scope", "svc/other", "--ttl", "10m"];
        local.json(&options)["id"].as_str().unwrap().to_owned()
    });
    let beats = local.json(&["run", "heartbeat", &run]);
    assert_eq!(
        (&beats["renewed"][0]["lease"], &beats["stalling"][0]["lease"]),
        (&plain.into(), &stalling.into())
    );
    let progress = format!("{stalling}=7");
    let shown = local.command(&["run", "heartbeat", &run, "--progress", &progress]).output().unwrap();
    let text = stdout(&shown);
    let line = text.lines().find(|line| line.contains(stalling)).unwrap();
    assert_eq!(line.split_whitespace().nth(1), Some("renewed"), "{text}");
    assert!(
        local.command(&["lease", "renew", stalling, "--progress", "8"]).output().unwrap().status.success()
    );
    for bad in ["lse_x=1", stalling] {
        let done = local.command(&["run", "heartbeat", &run, "--progress", bad]).output().unwrap();
        assert_eq!(done.status.code(), Some(2), "{bad}: {}", stderr(&done));
    }
}

#[test]
fn break_glass_requires_an_admin() {
    let local = Local::start();
    let run = run(&local, "holder");
    let held = acquire(&local, &run, &["--ttl", "10m"]);
    let request = ["lease", "acquire", "--scope", SCOPE, "--break-glass", "roll back, the holder is gone"];
    let refused = local.command(&request).args(["--role", "orchestrator"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(4), "{}", stderr(&refused));
    let granted = local.json(&request);
    assert!(granted["fence"].as_u64() > held["fence"].as_u64());
    let over = local.json(&["lease", "show", held["id"].as_str().unwrap()]);
    assert_eq!(over["reason"], "break_glass");
}

#[test]
fn lock_delay_is_distinguished_from_a_holder() {
    let local = Local::start();
    let (holder, other) = (run(&local, "holder"), run(&local, "other"));
    let held = acquire(&local, &holder, &["--lock-delay", "1m", "--ttl", "10m"]);
    let (lease, fence) = (held["id"].as_str().unwrap(), held["fence"].to_string());
    local.json(&["lease", "revoke", lease, "--fence", &fence, "--reason", "stop"]);
    let request = ["lease", "acquire", "--run", &other, "--scope", SCOPE];
    let refused = local.command(&request).output().unwrap();
    assert_eq!(refused.status.code(), Some(3), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("lock_delay"), "{}", stderr(&refused));
    acquire(&local, &holder, &[]);
}
