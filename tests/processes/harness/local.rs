//! A `ringfence up` cluster in a dedicated directory, and helpers for running commands against it.
use super::{is_alive, pid, ringfence, stderr, wait_for};
use ringfence_testkit::ports::ReservedPort;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

/// The ports that `--port` gives to three nodes.
pub(crate) struct Ports(Vec<ReservedPort>);

impl Ports {
    pub(crate) fn reserve() -> Self {
        Self(ReservedPort::with_offsets(&[1, 2, 100, 101, 102]))
    }

    pub(crate) fn arguments(&self) -> [String; 2] {
        ["--port".to_owned(), self.0[0].number.to_string()]
    }
}

/// A running `ringfence up`.
pub(crate) struct Local {
    dir: PathBuf,
    /// `None` if the caller owns the directory.
    _directory: Option<TempDir>,
    ports: Ports,
    up: Option<Child>,
    pub(crate) ready: String,
}

impl Local {
    /// Starts one node, which is enough unless the test is about the nodes.
    pub(crate) fn start() -> Self {
        Self::start_with(&["--nodes", "1"])
    }

    /// Starts the default cluster of `up`.
    pub(crate) fn start_three() -> Self {
        Self::start_with(&[])
    }

    fn start_with(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (dir, ports) = (directory.path().to_owned(), Ports::reserve());
        let mut local = Self { dir, _directory: Some(directory), ports, up: None, ready: String::new() };
        local.run_up(options);
        local
    }

    /// Runs `up` in an existing directory, which is not removed on drop.
    pub(crate) fn adopt(dir: &Path, ports: Ports) -> Self {
        let mut local = Self { dir: dir.to_owned(), _directory: None, ports, up: None, ready: String::new() };
        local.start_again();
        local
    }

    /// Runs `up` again in the same directory.
    pub(crate) fn start_again(&mut self) {
        self.run_up(&[]);
    }

    fn run_up(&mut self, options: &[&str]) {
        let mut up = ringfence();
        up.args(["up", "--dir"]).arg(self.dir()).args(self.ports.arguments()).args(options);
        let log = fs::File::create(self.dir().join("up.log")).unwrap();
        let mut child = up.stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        self.up = Some(child);
        let line = out.lines().next().and_then(Result::ok).unwrap_or_default();
        self.ready =
            line.strip_prefix("ready ").unwrap_or_else(|| panic!("{line}: {}", self.log())).to_owned();
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the standard error output of `up`.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir().join("up.log")).unwrap_or_default()
    }

    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.dir().join("cluster.json")
    }

    pub(crate) fn cluster_json(&self) -> Value {
        serde_json::from_slice(&fs::read(self.cluster_file()).unwrap()).unwrap()
    }

    pub(crate) fn node_pids(&self) -> Vec<Pid> {
        let file = self.cluster_json();
        file["nodes"].as_array().unwrap().iter().map(|node| pid(&node["pid"])).collect()
    }

    /// Returns a `ringfence` command configured for this cluster.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = ringfence();
        command.env("RINGFENCE_DIR", self.dir()).args(arguments);
        command
    }

    /// Runs a command, asserts success and returns its JSON output.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let done = self.command(arguments).args(["--output", "json"]).output().unwrap();
        assert!(done.status.success(), "{arguments:?}: {}", stderr(&done));
        serde_json::from_slice(&done.stdout).unwrap()
    }

    /// Sends SIGTERM to `up` and returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        let mut up = self.up.take().unwrap();
        kill_process(Pid::from_child(&up), Signal::TERM).unwrap();
        up.wait().unwrap().code()
    }

    /// Sends SIGKILL to `up` only.
    pub(crate) fn kill_up(&mut self) {
        let mut up = self.up.take().unwrap();
        up.kill().unwrap();
        up.wait().unwrap();
    }

    /// Sends SIGKILL to `up` and all nodes.
    pub(crate) fn kill_all(&mut self) {
        self.kill_up();
        self.kill_nodes();
    }

    pub(crate) fn kill_nodes(&self) {
        for node in self.node_pids() {
            kill_process(node, Signal::KILL).ok();
            wait_for("a killed node is gone", || !is_alive(node));
        }
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if self.up.is_some() {
            self.stop();
        } else if self.cluster_file().exists() {
            for node in self.node_pids() {
                kill_process(node, Signal::KILL).ok();
            }
        }
    }
}
