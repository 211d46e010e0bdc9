//! `ringfence demo`
use crate::harness::{is_alive, pid, ringfence, stderr, stdout};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

fn demo(temporary: &Path) -> Command {
    let mut demo = ringfence();
    demo.arg("demo").env("TMPDIR", temporary);
    demo
}

#[test]
fn demo_tells_its_story_briefly_and_cleans_up() {
    let temporary = tempfile::tempdir().unwrap();
    let done = demo(temporary.path()).output().unwrap();
    let output = stdout(&done);
    assert!(done.status.success(), "{output}\n{}", stderr(&done));
    assert_eq!(output.lines().filter(|line| line.starts_with("PASS  ")).count(), 5, "{output}");
    for result in [
        "409 stale_fence",
        "B skips mail",
        r#"["mail","chat","pager"]"#,
        "412 stale_version",
        "restored notes/plan",
        "is the new leader",
        ", replayed",
        "approval_pending",
    ] {
        assert!(output.contains(result), "{result} is not in {output}");
    }
    assert!(output.lines().count() <= 65 && !output.contains("http://"), "{output}");
    assert!(fs::read_dir(temporary.path()).unwrap().next().is_none(), "a directory is left");
}

#[test]
fn verbose_demo_shows_the_requests_but_no_credential_and_can_be_run_again() {
    let temporary = tempfile::tempdir().unwrap();
    let in_dir = || {
        demo(temporary.path())
            .args(["--verbose", "--dir"])
            .arg(temporary.path().join("kept"))
            .output()
            .unwrap()
    };
    // A second demo in the same directory must not find the leases of the first.
    assert!(in_dir().status.success());
    let done = in_dir();
    let output = stdout(&done);
    assert!(done.status.success(), "{output}");
    assert!(output.contains("Ringfence-Grant: eyJh…") && output.contains("PASS  5"), "{output}");
    // The first worker is another process.
    assert!(output.contains(r#"{"destinations":["mail"]}"#), "{output}");
    for word in output.split(|character: char| !character.is_ascii_alphanumeric() && character != '_') {
        assert!(!(word.starts_with("eyJ") && word.len() > 4), "{word}");
        assert!(!word.starts_with("rft_") || word.len() == 4, "{word}");
    }
}

/// Reads demo output up to a line containing `text`, and returns the cluster directory.
fn read_until(out: &mut impl BufRead, text: &str) -> PathBuf {
    let mut dir = PathBuf::new();
    for line in out.lines() {
        let line = line.unwrap();
        if let Some((_, rest)) = line.split_once("three nodes in ") {
            dir = PathBuf::from(rest.trim_end_matches(" …"));
        }
        if line.contains(text) {
            break;
        }
    }
    dir
}

#[test]
fn interrupted_demo_stops_its_child_processes() {
    let temporary = tempfile::tempdir().unwrap();
    let mut demo = demo(temporary.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(demo.stdout.take().unwrap());
    let dir = read_until(&mut out, "== 1.");
    let file: Value = serde_json::from_slice(&fs::read(dir.join("cluster.json")).unwrap()).unwrap();
    let nodes: Vec<Pid> = file["nodes"].as_array().unwrap().iter().map(|node| pid(&node["pid"])).collect();
    assert!(nodes.iter().copied().all(is_alive));
    kill_process(Pid::from_child(&demo), Signal::INT).unwrap();
    assert_eq!(demo.wait().unwrap().code(), Some(1));
    assert!(!nodes.into_iter().any(is_alive));
}
