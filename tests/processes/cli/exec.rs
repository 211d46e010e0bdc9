//! `ringfence lease exec`
use crate::harness::{is_alive, local::Local, stderr, stdout, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const SCOPE: &str = "release/prod-eu";

fn exec(local: &Local, options: &[&str], script: &str) -> Command {
    let mut command = local.command(&["lease", "exec", "--scope", SCOPE]);
    command.args(options).args(["--", "sh", "-c", script]).current_dir(local.dir());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Waits until the file contains `count` PIDs and returns them.
fn pids(file: &Path, count: usize) -> Vec<Pid> {
    let mut found = Vec::new();
    wait_for("the script has written its pids", || {
        let text = fs::read_to_string(file).unwrap_or_default();
        found = text.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect();
        found.len() == count
    });
    found
}

fn leases(local: &Local, state: &str) -> Vec<Value> {
    local.json(&["lease", "list", "--state", state])["items"].as_array().unwrap().clone()
}

fn finish(child: Child) -> (Option<i32>, String) {
    let done = child.wait_with_output().unwrap();
    (done.status.code(), stderr(&done))
}

/// A child process that starts its own session and ignores SIGTERM.
const HIDDEN_CHILD: &str = r#"setsid sh -c 'trap "" TERM; echo $$ >> pids; for i in $(seq 600); do sleep 0.1; done' >/dev/null 2>&1 & echo $$ >> pids; "#;

#[test]
fn command_receives_fence_and_grant_and_its_exit_code_is_propagated() {
    let local = Local::start();
    let script = r#"
        test "$(cat "$RINGFENCE_GRANT_FILE")" = "$RINGFENCE_GRANT" || exit 90
        test "$(stat -c %a "$RINGFENCE_GRANT_FILE")" = 600 || exit 91
        test "$(stat -c %a "$(dirname "$RINGFENCE_GRANT_FILE")")" = 700 || exit 92
        echo "$RINGFENCE_FENCE $RINGFENCE_LEASE $RINGFENCE_GRANT_FILE"
        exit 7"#;
    let done = exec(&local, &["--purpose", "try"], script).output().unwrap();
    assert_eq!(done.status.code(), Some(7), "{}", stderr(&done));
    let said = stdout(&done);
    let words: Vec<&str> = said.split_whitespace().collect();
    let lease = local.json(&["lease", "show", words[1]]);
    assert_eq!(lease["fence"].to_string(), words[0]);
    assert_eq!((lease["reason"].as_str(), lease["purpose"].as_str()), (Some("released"), Some("try")));
    assert!(!Path::new(words[2]).parent().unwrap().exists());
    let runs = local.json(&["run", "list"]);
    assert_eq!(runs["items"][0]["state"], "ended", "the run was created for the command alone");
    assert_eq!(runs["items"][0]["allow"], serde_json::json!([SCOPE]));
}

#[test]
fn command_receives_only_its_run_credential() {
    let local = Local::start();
    let script = r#"
        test -z "${RINGFENCE_DIR+set}" || exit 90
        "$0" lease show "$RINGFENCE_LEASE" || exit 91
        "$0" lease acquire --scope config/eu/a && exit 92
        "$0" run create other && exit 93
        exit 0"#;
    let mut command = exec(&local, &[], script);
    let done = command.arg(env!("CARGO_BIN_EXE_ringfence")).output().unwrap();
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
}

#[test]
fn foreground_command_reads_the_terminal_after_ctrl_z_and_fg() {
    let local = Local::start();
    let binary = env!("CARGO_BIN_EXE_ringfence");
    let script = r#"echo $$ >> pids; read answer; test "$answer" = yes"#;
    // Enable job control, as in an interactive shell.
    let typed =
        format!("set -m; {binary} lease exec --scope {SCOPE} -- sh -c '{script}'; echo $$ >> pids; fg");
    // `script` (util-linux) provides a pseudoterminal.
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", &typed, "/dev/null"]);
    terminal.env("RINGFENCE_DIR", local.dir()).current_dir(local.dir());
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    pids(&local.dir().join("pids"), 1);
    let mut keyboard = terminal.stdin.take().unwrap();
    keyboard.write_all(b"\x1a").unwrap();
    pids(&local.dir().join("pids"), 2);
    keyboard.write_all(b"yes\n").unwrap();
    assert_eq!(finish(terminal).0, Some(0));
}

#[test]
fn orphans_are_reaped_and_a_stopped_command_is_reported() {
    let local = Local::start();
    let script = r#"(sh -c 'echo $$ >> pids' &); kill -STOP $$; until test -e go; do sleep 0.05; done"#;
    let mut child = exec(&local, &[], script).spawn().unwrap();
    let orphan = pids(&local.dir().join("pids"), 1)[0].as_raw_pid();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("the command is suspended")));
    wait_for("it is reaped", || !Path::new(&format!("/proc/{orphan}")).exists());
    fs::write(local.dir().join("go"), "").unwrap();
    kill_process(Pid::from_child(&child), Signal::HUP).unwrap();
    child.wait().unwrap();
}

#[test]
fn caller_supplied_run_is_not_ended() {
    let local = Local::start();
    let run = local.json(&["run", "create", "mine"]);
    let (id, token) = (run["id"].as_str().unwrap(), run["token"].as_str().unwrap());
    assert!(exec(&local, &["--run", id], "true").status().unwrap().success());
    assert!(exec(&local, &["--token", token], "true").status().unwrap().success());
    assert_eq!(local.json(&["run", "show", id])["state"], "active");
    assert!(leases(&local, "held").is_empty());
    assert_eq!(leases(&local, "ended").len(), 2);
}

#[test]
fn the_command_does_not_run_without_the_lease() {
    let local = Local::start();
    let run = local.json(&["run", "create", "holder"]);
    local.json(&["lease", "acquire", "--run", run["id"].as_str().unwrap(), "--scope", SCOPE, "--ttl", "10m"]);
    let done = exec(&local, &[], "touch ran").output().unwrap();
    assert_eq!(done.status.code(), Some(3), "{}", stderr(&done));
    assert!(!local.dir().join("ran").exists());
    let missing =
        local.command(&["lease", "exec", "--scope", "a/b", "--", "no-such-command"]).output().unwrap();
    assert_eq!(missing.status.code(), Some(127), "{}", stderr(&missing));
    assert_eq!(leases(&local, "held").len(), 1, "only the holder's");
}

#[test]
fn each_renewal_updates_the_grant_file() {
    let local = Local::start();
    let script = r#"while test "$(cat "$RINGFENCE_GRANT_FILE")" = "$RINGFENCE_GRANT"; do sleep 0.05; done"#;
    let started = Instant::now();
    let done = exec(&local, &["--ttl", "6s"], script).output().unwrap();
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    assert!(started.elapsed() < Duration::from_secs(30));
}

#[test]
fn a_revoked_run_stops_the_command_and_all_its_children() {
    let local = Local::start();
    let script = format!("{HIDDEN_CHILD} trap '' TERM; while :; do sleep 0.1; done");
    let child = exec(&local, &["--ttl", "10s"], &script).spawn().unwrap();
    let family = pids(&local.dir().join("pids"), 2);
    let held = leases(&local, "held");
    local.json(&["run", "revoke", held[0]["run"].as_str().unwrap(), "--reason", "stop it"]);
    let (code, said) = finish(child);
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("lost"), "{said}");
    assert!(!family.into_iter().any(is_alive), "a child lives on");
}

#[test]
fn outage_stops_the_command_before_the_lease_can_be_reassigned() {
    // SIGKILL precedes the expiry by a tenth of the TTL, which must cover a stall of this machine.
    const TTL: Duration = Duration::from_secs(25);
    let local = Local::start();
    let script = format!("{HIDDEN_CHILD} trap '' TERM; while :; do sleep 0.1; done");
    let child = exec(&local, &["--ttl", "25s"], &script).spawn().unwrap();
    let family = pids(&local.dir().join("pids"), 2);
    for node in local.node_pids() {
        kill_process(node, Signal::STOP).unwrap();
    }
    // No renewal can succeed after this point, so the lease ends within one TTL.
    let cut_off = Instant::now();
    wait_for("the command is gone", || !family.iter().copied().any(is_alive));
    let took = cut_off.elapsed();
    for node in local.node_pids() {
        kill_process(node, Signal::CONT).unwrap();
    }
    let (code, said) = finish(child);
    assert_eq!(code, Some(3), "{said}");
    assert!(took < TTL, "gone after {took:?}");
}

#[test]
fn stopped_command_receives_signals() {
    let local = Local::start();
    let script = r#"trap 'exit 9' INT; echo $$ >> pids; kill -STOP $$; while :; do sleep 0.05; done"#;
    let child = exec(&local, &[], script).spawn().unwrap();
    pids(&local.dir().join("pids"), 1);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(finish(child).0, Some(9));
    assert_eq!(leases(&local, "held"), Vec::<Value>::new());
}

#[test]
fn background_children_do_not_outlive_the_lease() {
    let local = Local::start();
    let script = format!("{HIDDEN_CHILD} until test $(wc -l < pids) = 2; do sleep 0.05; done; exit 5");
    let child = exec(&local, &["--ttl", "10s"], &script).spawn().unwrap();
    let family = pids(&local.dir().join("pids"), 2);
    let (code, said) = finish(child);
    assert_eq!(code, Some(5), "{said}");
    assert!(!family.into_iter().any(is_alive));
}

/// Simulates `sudo`: the child runs as another user, and the parent lacks permission to signal it.
#[test]
#[ignore = "needs root"]
fn the_lease_is_kept_while_a_child_cannot_be_stopped_as_root() {
    let local = Local::start();
    // Until it executes `sleep`, the child may still run as root and can be signalled.
    let script = "setpriv --reuid 65534 --regid 65534 --clear-groups sleep 60 >/dev/null 2>&1 & echo $!
        while grep -qvx sleep /proc/$!/comm; do sleep 0.01; done";
    let exec = exec(&local, &["--ttl", "1m"], script);
    let mut powerless = Command::new("setpriv");
    powerless.args(["--bounding-set", "-kill"]).arg(exec.get_program()).args(exec.get_args());
    powerless.envs(exec.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let done = powerless.current_dir(local.dir()).stdin(Stdio::null()).output().unwrap();
    let left = Pid::from_raw(stdout(&done).trim().parse().unwrap()).unwrap();
    let (still_runs, held) = (is_alive(left), leases(&local, "held"));
    kill_process(left, Signal::KILL).unwrap();
    assert!(still_runs && stderr(&done).contains("is still running"), "{}", stderr(&done));
    assert_eq!((done.status.code(), held.len()), (Some(3), 1));
}
