//! An example service as a process that can be killed and started again at the same address.
use crate::harness::{is_alive, local::Local, pid, ringfence, wait_for};
use ringfence_testkit::ports::ReservedPort;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

const START: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
"$(cat program)" --listen "$(cat address)" --db "$(cat db)" $(cat arguments) >out 2>>log </dev/null &
echo $! >pid
"#;

/// Kills the service and waits for all its threads to exit, so that its address is free. The main thread can be a zombie
/// while another, such as one that waits for the disk, still keeps the socket open.
const KILL: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
pid=$(cat pid)
kill -9 "$pid"
while grep -qs ') [^Z]' /proc/"$pid"/task/*/stat; do sleep 0.01; done
"#;

pub(crate) struct Service {
    directory: TempDir,
    pub(crate) url: String,
    _port: ReservedPort,
}

/// A response from the service.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// Headers in lower case, one per line.
    head: String,
    pub(crate) body: Value,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> &str {
        let line = self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        line.unwrap_or_default()
    }

    /// Status and code of a problem.
    pub(crate) fn said(&self) -> String {
        format!("{} {}", self.status, self.body["error"].as_str().unwrap_or_default()).trim_end().to_owned()
    }
}

impl Service {
    /// Starts `examples/NAME` with a SQLite file of its own.
    pub(crate) fn start(name: &str, local: &Local, more: &str) -> Self {
        Self::start_on("service.sqlite", name, local, more)
    }

    /// Starts `examples/NAME` with this database.
    pub(crate) fn start_on(db: &str, name: &str, local: &Local, more: &str) -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_ringfence")).with_file_name("examples").join(name);
        assert!(program.exists(), "{} is missing: run `cargo build --examples` first", program.display());
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("program", program.to_str().unwrap());
        let port = ReservedPort::new();
        write("address", &format!("127.0.0.1:{}", port.number));
        write("db", db);
        write("arguments", &format!("--cluster {} {more}", local.ready));
        for (name, script) in [("start", START), ("kill", KILL)] {
            write(name, script);
            fs::set_permissions(directory.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let mut service = Self { directory, url: String::new(), _port: port };
        assert!(Command::new(service.script("start")).status().unwrap().success());
        wait_for("the service listens", || {
            let out = service.read("out");
            let line = out.strip_suffix('\n').and_then(|line| line.strip_prefix("listening "));
            service.url = line.unwrap_or_default().to_owned();
            !service.url.is_empty() || !service.read("log").is_empty()
        });
        assert!(!service.url.is_empty(), "{}", service.read("log"));
        service
    }

    pub(crate) fn script(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.script(name)).unwrap_or_default()
    }

    /// Writes a route description that includes the service's kill and start commands.
    pub(crate) fn routes(&self, name: &str) -> PathBuf {
        let file = format!("{name}.yaml");
        let file: PathBuf = [env!("CARGO_MANIFEST_DIR"), "examples", "collide", &file].iter().collect();
        let [kill, start] = ["kill", "start"].map(|name| self.script(name).display().to_string());
        let worker = format!("\nworker: {{ kill: ['{kill}'], start: ['{start}'] }}\n");
        let routes = self.script("routes.yaml");
        fs::write(&routes, fs::read_to_string(file).unwrap() + &worker).unwrap();
        routes
    }

    /// Returns a `ringfence collide` command for this service.
    pub(crate) fn collide(&self, local: &Local, routes: &Path, more: &[&str]) -> Command {
        let mut command = ringfence();
        command
            .env("RINGFENCE_DIR", local.dir())
            .args(["collide", "--target", &self.url])
            .arg(routes)
            .args(more);
        command
    }

    /// Sends a request on a connection of its own.
    pub(crate) fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let host = self.url.trim_start_matches("http://");
        let mut text = format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n");
        for (name, value) in headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        if !body.is_empty() {
            text.push_str("content-type: application/json\r\n");
        }
        text.push_str(&format!("content-length: {}\r\n\r\n{body}", body.len()));
        let mut connection = TcpStream::connect(host).unwrap();
        connection.write_all(text.as_bytes()).unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { status, head: head.to_lowercase(), body: serde_json::from_str(body).unwrap_or_default() }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let process = pid(&self.read("pid").trim().parse::<i64>().unwrap().into());
        kill_process(process, Signal::KILL).ok();
        wait_for("the service is gone", || !is_alive(process));
    }
}
