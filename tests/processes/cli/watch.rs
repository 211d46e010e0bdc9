//! `ringfence watch`
use crate::harness::{local::Local, stderr};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdout, Stdio},
};

/// A `watch` that runs until this is dropped.
struct Watching {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    notes: Lines<BufReader<ChildStderr>>,
}

impl Watching {
    /// Starts the command and waits until it is connected.
    fn start(local: &Local, arguments: &[&str]) -> Self {
        let mut command = local.command(&[&["watch"], arguments].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut notes = BufReader::new(child.stderr.take().unwrap()).lines();
        assert_eq!(notes.next().unwrap().unwrap(), "(watching)");
        Self { child, lines, notes }
    }

    fn line(&mut self) -> String {
        match self.lines.next() {
            Some(line) => line.unwrap(),
            None => panic!("it has ended: {:?}", self.notes.next()),
        }
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

#[test]
fn watch_prints_one_line_per_event_and_resumes_from_a_revision() {
    let local = Local::start();
    let mut people = Watching::start(&local, &["--scope", "release/**"]);
    let mut programs = Watching::start(&local, &["--output", "json"]);
    let run = local.json(&["run", "create", "a run"]);
    let run = run["id"].as_str().unwrap();
    for scope in ["elsewhere/a", "release/prod-eu"] {
        local.json(&["lease", "acquire", "--run", run, "--scope", scope, "--ttl", "10m"]);
    }
    local.json(&["run", "end", run, "--reason", "done"]);

    let granted = people.line();
    assert!(
        granted.contains("  granted  lse_") && granted.ends_with("release/prod-eu:exclusive  (a run)"),
        "{granted}"
    );
    let ended = people.line();
    assert!(ended.contains("  run_ended  lse_") && ended.contains(run), "{ended}");

    let events: Vec<Value> = (0..5).map(|_| serde_json::from_str(&programs.line()).unwrap()).collect();
    assert_eq!((&events[0]["type"], &events[1]["type"]), (&"granted".into(), &"granted".into()));
    let after = events[0]["revision"].as_str().unwrap();
    let mut again = Watching::start(&local, &["--output", "json", "--after", after]);
    for event in &events[1..] {
        assert_eq!(&serde_json::from_str::<Value>(&again.line()).unwrap(), event);
    }
}

#[test]
fn unknown_revision_is_an_error() {
    let local = Local::start();
    for (after, code) in [("nonsense", 1), ("inc_01JD5ZJ5H6S9W3V4R0K2M8N7QX-7", 3)] {
        let done = local.command(&["watch", "--after", after]).output().unwrap();
        assert_eq!(done.status.code(), Some(code), "{after}: {}", stderr(&done));
    }
}
