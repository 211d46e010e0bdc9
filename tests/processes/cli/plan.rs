//! `ringfence plan`: files, tables, and exit codes.
use crate::harness::{local::Local, ringfence, stderr, stdout};
use std::{
    fs,
    io::Write,
    path::PathBuf,
    process::{Output, Stdio},
};

fn example(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "examples", "plan", name].iter().collect()
}

fn plan(local: &Local, arguments: &[&str]) -> Output {
    local.command(&["plan"]).args(arguments).output().unwrap()
}

/// Splits each line of a table into words.
fn words(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect()).collect()
}

#[test]
fn example_plans_list_conflicts_and_exit_3() {
    let local = Local::start();
    let rotation = example("token-rotation.yaml");
    let done = plan(&local, &[rotation.to_str().unwrap()]);
    assert_eq!(done.status.code(), Some(3), "{}", stderr(&done));
    let shown = stdout(&done);
    let expected: &[&[&str]] = &[
        &["WAVE", "JOB"],
        &["1", "rotate-token"],
        &["1", "update-runbook"],
        &["2", "publish-config"],
        &[],
        &["CONFLICT", "BETWEEN", "AND", "SCOPE", "BLOCKING"],
        &["write_read", "rotate-token", "publish-config", "secret/payments-token", "yes"],
    ];
    assert_eq!(words(&shown), expected, "{shown}");

    let defaults = example("shared-defaults.yaml");
    let done = plan(&local, &[defaults.to_str().unwrap(), "--output", "json"]);
    assert_eq!(done.status.code(), Some(3), "{}", stderr(&done));
    let response: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
    let met: Vec<_> = response["conflicts"]
        .as_array()
        .unwrap()
        .iter()
        .map(|met| (met["between"][0].as_str().unwrap(), met["scope"].as_str().unwrap(), &met["kind"]))
        .collect();
    let read = &serde_json::json!("write_read");
    let expected = [
        ("job:deploy-eu", "defaults/release/limits", read),
        ("job:drop-old-releases", "release/archive/2025", read),
    ];
    assert_eq!(met, expected);
}

#[test]
fn plan_exits_0_if_unblocked_and_3_if_a_lease_blocks_it() {
    let local = Local::start();
    let file = local.dir().join("jobs.json");
    let jobs = r#"{"jobs":[{"name":"deploy","write_set":[{"scope":"release/prod-eu","mode":"exclusive"}]}]}"#;
    fs::write(&file, jobs).unwrap();
    let file = file.to_str().unwrap();
    let free = plan(&local, &[file]);
    assert_eq!(free.status.code(), Some(0), "{}", stderr(&free));
    assert_eq!(words(&stdout(&free)), [["WAVE", "JOB"], ["1", "deploy"]]);

    let run = local.json(&["run", "create", "holder"]);
    let run = run["id"].as_str().unwrap();
    let acquire = ["lease", "acquire", "--run", run, "--scope", "release/prod-eu:shared", "--ttl", "10m"];
    let lease = local.json(&acquire);
    let blocked = plan(&local, &[file]);
    assert_eq!(blocked.status.code(), Some(3), "{}", stderr(&blocked));
    let shown = stdout(&blocked);
    let lines = words(&shown);
    assert_eq!(lines[1], ["2", "deploy"], "{shown}");
    let row = ["deploy", lease["id"].as_str().unwrap(), "release/prod-eu:shared"];
    assert_eq!(lines.last().unwrap()[..3], row, "{shown}");
    assert_eq!(lines.last().unwrap()[4..], [run, "(holder)"], "{shown}");
    let among_themselves = plan(&local, &[file, "--no-live"]);
    assert_eq!(among_themselves.status.code(), Some(0), "{}", stderr(&among_themselves));
}

#[test]
fn plan_can_be_read_from_standard_input() {
    let local = Local::start();
    let mut child = local
        .command(&["plan", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let yaml = "jobs:\n- {name: a, write_set: []}\n";
    child.stdin.take().unwrap().write_all(yaml.as_bytes()).unwrap();
    let done = child.wait_with_output().unwrap();
    assert_eq!((done.status.code(), stderr(&done)), (Some(0), String::new()));
}

#[test]
fn invalid_file_exits_1_and_reports_the_location() {
    let directory = tempfile::tempdir().unwrap();
    let of = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    for (file, part) in [
        (directory.path().join("none.yaml"), "none.yaml"),
        (of("twice.yaml", "jobs: []\njobs: []\n"), "duplicate"),
        (of("bad.json", "jobs: []"), "not valid JSON at line 1"),
        (of("field.yml", "jobs:\n- name: a\n  writes: []\n"), "jobs[0].writes"),
    ] {
        let mut command = ringfence();
        command.arg("plan").arg(&file).args(["--url", "http://127.0.0.1:1", "--token", "t"]);
        let done = command.output().unwrap();
        assert_eq!(done.status.code(), Some(1), "{part}: {}", stderr(&done));
        assert!(stderr(&done).contains(part), "{part}: {}", stderr(&done));
    }
}
