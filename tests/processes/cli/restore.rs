//! `ringfence cluster backup` and `restore` with a local cluster.
use crate::harness::{
    local::{Local, Ports},
    ringfence, stderr,
};
use serde_json::Value;
use std::{fs, path::Path};

fn ok(local: &Local, arguments: &[&str]) {
    let done = local.command(arguments).output().unwrap();
    assert!(done.status.success(), "{arguments:?}: {}", stderr(&done));
}

fn acquire(local: &Local, scope: &str) -> Value {
    let run = local.json(&["run", "create", "long"]);
    let run = run["id"].as_str().unwrap();
    local.json(&["lease", "acquire", "--run", run, "--scope", scope, "--ttl", "10m"])
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
fn restore_brings_up_all_local_nodes_and_moves_old_data_aside() {
    let mut local = Local::start_three();
    let kept = acquire(&local, "svc/kept");
    let file = local.dir().join("monday.backup");
    let backup = file.to_str().unwrap();
    ok(&local, &["cluster", "backup", backup]);
    let lost = acquire(&local, "svc/lost");
    let before = local.cluster_json();
    let dir = local.dir().to_str().unwrap().to_owned();
    let restore = ["cluster", "restore", backup, "--dir", &dir];
    let running = local.command(&restore).output().unwrap();
    assert!(stderr(&running).contains("is running in"), "{}", stderr(&running));
    local.stop();

    let restored = local.command(&restore).output().unwrap();
    assert!(
        restored.status.success() && stderr(&restored).contains("Target tokens in the backup: default/"),
        "{restored:?}"
    );
    assert!(!local.cluster_file().exists(), "its tokens are void");
    local.start_again();
    let after = local.cluster_json();
    assert_eq!(before["cluster"], after["cluster"]);
    assert_ne!(before["tokens"]["orchestrator"], after["tokens"]["orchestrator"]);
    let status = local.json(&["cluster", "status"]);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["voter"] == true));
    let shown = local.json(&["lease", "show", kept["id"].as_str().unwrap()]);
    assert_eq!((&shown["state"], &shown["reason"]), (&Value::from("ended"), &Value::from("restored")));
    let next = acquire(&local, "svc/kept");
    assert!(next["fence"].as_u64() > lost["fence"].as_u64());
    for id in 1..=3 {
        let found = names(&local.dir().join(format!("node-{id}")));
        assert_eq!(found, ["data", "data.before-restore-1", "node.log"]);
    }

    // Restore again, keeping tokens, so that existing clients continue to work.
    local.stop();
    ok(&local, &[&restore[..], &["--keep-tokens"]].concat());
    let gone = local.cluster_file().exists();
    assert!(gone, "the file of tokens that are good stays");
    // The tokens in the file are newer than the backup, so the cluster does not know them.
    local.start_again();
    acquire(&local, "svc/kept");
}

#[test]
fn backup_requires_a_regular_file_and_restore_keeps_unrelated_files() {
    let mut local = Local::start_three();
    for other in ["-", "/dev/null"] {
        let refused = local.command(&["cluster", "backup", other]).output().unwrap();
        assert_eq!(refused.status.code(), Some(2), "{}", stderr(&refused));
    }
    acquire(&local, "svc/kept");
    local.stop();
    let (old, new) = (local.dir().join("node-1/data"), local.dir().join("alone"));
    let source = new.with_extension("source");
    fs::rename(&old, &source).unwrap();
    let (before, source) = (names(&source), source.to_str().unwrap().to_owned());
    let node = ["--node-id", "1", "--api", "http://127.0.0.1:1", "--peer", "127.0.0.1:2", "--data-dir"];
    let restore =
        [&["cluster", "restore", "--from-data-dir", &source], &node[..], &[new.to_str().unwrap()]].concat();
    let refused = local.command(&restore).output().unwrap();
    assert!(stderr(&refused).contains("already exists"), "{}", stderr(&refused));
    assert_eq!(names(Path::new(&source)), before);
}

#[test]
fn restore_populates_a_new_directory_and_invalid_backup_changes_nothing() {
    let mut local = Local::start_three();
    acquire(&local, "svc/kept");
    let file = local.dir().join("monday.backup");
    ok(&local, &["cluster", "backup", file.to_str().unwrap()]);
    local.stop();
    let bad = local.dir().join("bad.backup");
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&bad, bytes).unwrap();
    let (new, ports) = (local.dir().join("new"), Ports::reserve());
    let restore = |file: &Path| {
        let mut command = ringfence();
        command.args(["cluster", "restore"]).arg(file).arg("--dir").arg(&new).args(ports.arguments());
        command.output().unwrap()
    };
    let corrupt = restore(&bad);
    assert!(stderr(&corrupt).contains("is corrupt"), "{}", stderr(&corrupt));
    assert!(!new.join("node-1/data").exists());
    let done = restore(&file);
    assert!(done.status.success(), "{}", stderr(&done));
    let again = Local::adopt(&new, ports);
    let status = again.json(&["cluster", "status"]);
    assert_eq!(status["cluster"], local.cluster_json()["cluster"]);
    acquire(&again, "svc/kept");
}
