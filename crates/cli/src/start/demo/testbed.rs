//! Starts and stops the demo's processes: a local cluster and the target.
use super::{
    args::DemoArgs,
    context::executable,
    wire::{print_detail, print_line},
};
use crate::{
    shared::{failure::Failure, local::ClusterFile},
    start::ui,
};
use ringfence_client::Client;
use ringfence_protocol::Role;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

/// Startup timeout for the cluster and for the target.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Shutdown timeout for `up`, longer than the timeout that it applies to a node.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The processes and the directory of one demo.
pub(super) struct Testbed {
    dir: PathBuf,
    temporary: bool,
    up: Option<Child>,
    target: Option<Child>,
    fleet: Option<Child>,
    target_url: String,
    console_link: String,
}

impl Testbed {
    /// Creates the directory without starting any process.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub(super) fn prepare(args: &DemoArgs) -> Result<Self, Failure> {
        let temporary = args.dir.is_none();
        let dir = args.dir.clone();
        let dir = dir.unwrap_or_else(|| {
            std::env::temp_dir().join(format!("ringfence-demo-{:032x}", rand::random::<u128>()))
        });
        let made =
            DirBuilder::new().recursive(true).mode(0o700).create(&dir).and_then(|()| dir.canonicalize());
        let dir = made.map_err(|error| {
            Failure::local(&format!("failed to create directory {}", dir.display()), error)
        })?;
        Ok(Self {
            dir,
            temporary,
            up: None,
            target: None,
            fleet: None,
            target_url: String::new(),
            console_link: String::new(),
        })
    }

    /// Starts the cluster and the target. Returns the cluster description and the target's URL.
    ///
    /// # Errors
    /// Fails if either does not start.
    pub(super) async fn start(&mut self, args: &DemoArgs) -> Result<(ClusterFile, String), Failure> {
        if let Some(file) = args.target_bin.as_ref().filter(|file| !file.is_file()) {
            return Err(Failure::Local(format!(
                "target executable {} not found; check --target-bin",
                file.display()
            )));
        }
        print_line(&format!("Starting a cluster of three nodes in {} …", self.dir.display()))?;
        let me = executable()?;
        let mut up = Command::new(&me);
        up.args(["up", "--sample", "--port", "0", "--dir"]).arg(&self.dir);
        let ready = start(&mut self.up, up, &self.dir.join("up.log"), "ready ").await?;
        let file = ClusterFile::read(&self.dir)?;
        print_line("Starting a service that checks its writes with the guard …")?;
        let mut target = Command::new(args.target_bin.as_ref().unwrap_or(&me));
        if args.target_bin.is_some() {
            target
                .args(["--listen", "127.0.0.1:0", "--cluster", &ready, "--db"])
                .arg(self.dir.join("policies.sqlite"));
        } else {
            // The user's environment may name another cluster.
            target.env_remove("RINGFENCE_TOKEN").env("RINGFENCE_DIR", &self.dir);
            target.args(["demo-target", "--url", &ready, "--db"]).arg(self.dir.join("policies.sled"));
        }
        self.target_url = start(&mut self.target, target, &self.dir.join("target.log"), "listening ").await?;
        print_detail(&format!(
            "The cluster is at {}\nThe target is at {}",
            ready.replace(',', " "),
            self.target_url
        ))?;
        Ok((file, self.target_url.clone()))
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts the agents that fill the console, and creates a sign-in link. `urls` are those of the running nodes.
    ///
    /// # Errors
    /// Fails if the agents do not start.
    pub(super) async fn start_fleet(&mut self, file: &ClusterFile, urls: Vec<String>) -> Result<(), Failure> {
        let mut fleet = Command::new(executable()?);
        fleet.env_remove("RINGFENCE_TOKEN").env("RINGFENCE_DIR", &self.dir);
        fleet.args(["demo-fleet", "--url", &urls.join(","), "--target", &self.target_url]);
        start(&mut self.fleet, fleet, &self.dir.join("fleet.log"), "ready ").await?;
        let client = Client::new(urls.clone(), &file.token(Role::Approver).unwrap_or_default())
            .map_err(|error| Failure::local("failed to create the API client", error))?;
        let code = ui::create_code(
            &client,
            [Role::Auditor, Role::Admin].into_iter().filter_map(|role| file.token(role)).collect(),
        )
        .await?;
        self.console_link = ui::link(urls.first().map_or("", String::as_str), &code, None);
        Ok(())
    }

    /// Stops all processes. Removes the directory if it is temporary and the demo passed.
    pub(super) async fn clear(mut self, passed: bool) -> Result<(), Failure> {
        for child in self.fleet.iter_mut().chain(&mut self.target) {
            stop(child).await;
        }
        if let Some(up) = &mut self.up {
            let graceful = stop(up).await;
            if !graceful {
                self.kill_nodes();
            }
        }
        if !self.temporary {
            return Ok(());
        }
        if passed {
            return fs::remove_dir_all(&self.dir)
                .map_err(|error| Failure::local(&format!("failed to remove {}", self.dir.display()), error));
        }
        print_line(&format!("Logs and data are kept in {}", self.dir.display()))
    }

    /// Kills the nodes, which outlive `up` if it had to be killed.
    fn kill_nodes(&self) {
        let nodes = ClusterFile::read(&self.dir).map(|file| file.nodes).unwrap_or_default();
        for pid in nodes.iter().filter_map(|node| Pid::from_raw(i32::try_from(node.pid).ok()?)) {
            kill_process(pid, Signal::KILL).ok();
        }
    }

    /// Leaves the processes running and prints how to use and stop them.
    ///
    /// # Errors
    /// Fails if standard output is closed.
    pub(super) fn keep(self) -> Result<(), Failure> {
        let id = |child: &Option<Child>| child.as_ref().and_then(Child::id).unwrap_or(0);
        let (up, target, fleet) = (id(&self.up), id(&self.target), id(&self.fleet));
        let policy = format!("{}/v1/notification-policies/{}", self.target_url, super::context::POLICY);
        let dir = self.dir.display();
        print_line(&format!(
            "\nThe cluster, the target and some agents are still running. Open the console (the link works \
             once):\n  {link}\nTry these commands:\n  export RINGFENCE_DIR={dir}\n  ringfence ui\n  \
             ringfence cluster status\n  curl -i {policy}\n  ringfence \
             lease exec --scope notification-policy/{policy_id} -- sh -c 'curl -i -X PATCH \
             {policy} \\\n    -H \"Ringfence-Grant: $RINGFENCE_GRANT\" -H \"If-Match: $(curl -si \
             {policy} | sed -n \"s/^etag: //Ip\" | tr -d \"\\r\")\" \\\n    -H \"Idempotency-Key: \
             try-1\" -H \"Content-Type: application/json\" -d \
             \"{{\\\"severity\\\":\\\"low\\\"}}\"'\nRestart the killed node (N is its ID from \
             scenario 3):\n  ringfence serve --config {dir}/node-N.toml\nTo clean up, stop any \
             node that you restarted, then run:\n  kill {up} {target} {fleet}\n  rm -r {dir}",
            link = self.console_link,
            policy_id = super::context::POLICY,
        ))
    }
}

/// Starts a process, waits for a line with the prefix `ready`, and returns the rest of that line.
async fn start(
    place: &mut Option<Child>,
    mut command: Command,
    log: &Path,
    ready: &str,
) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::local(&format!("{:?}", command.as_std().get_program()), error);
    let file = File::create(log).map_err(failed)?;
    // With a separate process group, Ctrl-C reaches only the demo, which stops its children in order.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file);
    let mut child =
        command.spawn().map_err(|error| Failure::local("failed to start a demo process", error))?;
    let out = child.stdout.take();
    *place = Some(child);
    let line = async {
        let mut lines = BufReader::new(out?).lines();
        while let Some(line) = lines.next_line().await.ok()? {
            if let Some(rest) = line.strip_prefix(ready) {
                return Some(rest.to_owned());
            }
        }
        None
    };
    let said = timeout(START_TIMEOUT, line).await.ok().flatten();
    said.ok_or_else(|| {
        let wrote = fs::read_to_string(log).unwrap_or_default();
        Failure::Local(format!("a demo process did not become ready; its log:\n{wrote}"))
    })
}

/// Sends SIGTERM, then SIGKILL after a timeout. Returns whether the process exited gracefully.
async fn stop(child: &mut Child) -> bool {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        kill_process(pid, Signal::TERM).ok();
    }
    let stopped = timeout(STOP_TIMEOUT, child.wait()).await.is_ok();
    if !stopped {
        child.kill().await.ok();
    }
    stopped
}
