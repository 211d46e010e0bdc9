//! `ringfence audit …` with a local cluster.
use crate::harness::{local::Local, stderr, stdout, wait_for};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    thread,
};

#[test]
fn journal_export_verifies_offline_decrypts_and_contains_no_secrets() {
    let local = Local::start_three();
    let canary = "c4n4ry-that-nobody-may-write-down";
    let run = local.json(&["run", "create", "reprice", "--label", &format!("note={canary}")]);
    let run = run["id"].as_str().unwrap();
    let request = [
        "lease",
        "acquire",
        "--run",
        run,
        "--scope",
        "svc/orders",
        "--purpose",
        canary,
        "--idempotency-key",
        canary,
    ];
    local.json(&request);
    let file = |name: &str| local.dir().join(name).to_str().unwrap().to_owned();
    let records = local.json(&["audit", "list", "--run", run]);
    assert_eq!(records["items"].as_array().unwrap().len(), 2, "{records}");
    assert_eq!(records["items"][1]["lease_details"]["run_name"], "reprice", "{records}");
    assert_eq!(local.json(&["audit", "run", run])["items"], records["items"]);
    wait_for("a signed head covers them", || {
        let head = local.command(&["audit", "head", "--output", "json"]).output().unwrap();
        fs::write(file("head.json"), &head.stdout).unwrap();
        let head: Value = serde_json::from_slice(&head.stdout).unwrap_or_default();
        head["size"].as_u64() >= records["items"][1]["seq"].as_u64()
    });

    let export = file("journal.jsonl");
    let does = |arguments: &[&str]| local.command(arguments).output().unwrap();
    let exported = does(&["audit", "export", &export]);
    assert!(exported.status.success(), "{}", stderr(&exported));
    let verify = ["audit", "verify", &export, "--head", &file("head.json")];
    let verified = does(&verify);
    assert!(stdout(&verified).starts_with("records 1 to "), "{}", stderr(&verified));
    let document = does(&[&verify[..], &["--output", "json"]].concat());
    let document: Value = serde_json::from_slice(&document.stdout).unwrap();
    assert!(document["last"].as_u64() >= records["items"][1]["seq"].as_u64(), "{document}");
    let opened = does(&["audit", "decrypt", &export, "--key-file", &file("audit.key")]);
    assert!(opened.status.success(), "{}", stderr(&opened));
    let made = stdout(&opened);
    let made = made.lines().find(|line| line.contains("\"event\":\"token.create\"")).unwrap();
    let made: Value = serde_json::from_str(made).unwrap();
    assert_eq!(made["principal"], "operator:operator");
    assert!(made["token"].as_str().unwrap().starts_with("tok_"), "{made}");
    for text in [stdout(&opened), records.to_string()] {
        assert!(!text.contains(canary), "{text}");
    }
    for node in 1..=3 {
        let log = fs::read_to_string(local.dir().join(format!("node-{node}/node.log"))).unwrap();
        assert!(!log.contains(canary), "{log}");
    }
    assert!(!does(&["audit", "decrypt", &export]).status.success(), "not without the key");

    let text = fs::read_to_string(&export).unwrap();
    fs::write(&export, text.replacen("\"seq\":3", "\"seq\":4", 1)).unwrap();
    let found = does(&verify);
    assert_eq!(found.status.code(), Some(1));
    assert!(stderr(&found).contains("record"), "{}", stderr(&found));
}

#[test]
fn export_streams_to_disk_and_leaves_no_file_if_interrupted() {
    let (listener, directory) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let url = format!("http://{}", listener.local_addr().unwrap());
    let watched = directory.path().to_owned();
    let node = thread::spawn(move || {
        let response = |framing: &str, body: &str| {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n{framing}\r\n\r\n{body}").unwrap();
            stream
        };
        let id = "0".repeat(26);
        let head = json!({"cluster": format!("cls_{id}"), "incarnation": format!("inc_{id}"), "size": 1, "hash": "",
            "root": "", "generation": 1, "at": "2026-01-01T00:00:00.000Z", "signed": ""});
        response("content-type: application/json", &head.to_string());
        let _open = response("transfer-encoding: chunked", "5\r\nfirst\r\n");
        wait_for("the first piece is written", || {
            fs::read_dir(&watched)
                .unwrap()
                .any(|file| fs::read(file.unwrap().path()).is_ok_and(|bytes| bytes == b"first"))
        });
    });
    let mut export = crate::harness::ringfence();
    export
        .args(["--url", &url, "--token", "any", "audit", "export", "journal"])
        .current_dir(directory.path());
    let ended = export.output().unwrap();
    assert!(
        ended.status.code() == Some(5) && stderr(&ended).contains("was interrupted"),
        "{}",
        stderr(&ended)
    );
    node.join().unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
