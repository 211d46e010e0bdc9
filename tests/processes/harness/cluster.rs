//! A cluster of real processes on this machine, each of which can be killed, stopped and started again.
use super::{mount::Mount, ringfence, until};
use ringfence_client::{Call, Client, Error};
use ringfence_protocol::{
    ErrorCode,
    api::{AcquireLease, CreateRun, CreateToken, Lease, Run},
    planted,
};
use ringfence_testkit::ports::ReservedPort;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Output, Stdio},
    time::Duration,
};
use tempfile::TempDir;

struct Node {
    api: String,
    peer: String,
    config: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    _ports: [ReservedPort; 2],
}

impl Node {
    fn prepare(root: &Path, id: u64, ports: [ReservedPort; 2], initial: &str, more: &str) -> Self {
        let [api, peer] = ports.each_ref().map(|port| port.number);
        let config = root.join(format!("node-{id}.toml"));
        let text = format!(
            "node = {{ id = {id}, data_dir = \"node-{id}\" }}\n\
             api.listen = \"127.0.0.1:{api}\"\n\
             peer.listen = \"127.0.0.1:{peer}\"\n\
             cluster.initial = [{initial}]\n\
             auth.operator_token_file = \"operator.token\"\n\
             audit.key_file = \"audit.key\"\n\
             signing.key_files = [\"signing.pem\"]\n{}",
            more.replace("{id}", &id.to_string())
        );
        fs::write(&config, text).unwrap();
        Self {
            api: format!("http://127.0.0.1:{api}"),
            peer: format!("127.0.0.1:{peer}"),
            config,
            log: root.join(format!("node-{id}.log")),
            child: None,
            _ports: ports,
        }
    }
}

/// Nodes 1 to n, and the tokens to talk to them.
pub(crate) struct Cluster {
    /// Declared before the directory, so that the mounts are dropped before it is removed.
    mounts: Vec<Mount>,
    directory: TempDir,
    nodes: Vec<Node>,
    pub(crate) orchestrator: String,
    pub(crate) operator: String,
}

impl Cluster {
    /// Starts a cluster that takes a snapshot every 200 entries.
    pub(crate) async fn start_with_short_logs() -> Self {
        Self::start_with("raft.snapshot_every = 200\n").await
    }

    /// Starts a cluster whose leader can stall for over a second without losing its leadership.
    pub(crate) async fn start_with_stable_leader() -> Self {
        Self::start_with("raft.election_ms = 1500\n").await
    }

    /// Starts a cluster with extra lines in each node's configuration.
    pub(crate) async fn start_with(more: &str) -> Self {
        Self::prepare(3, more).begin().await
    }

    /// Starts three nodes and waits for a leader and an orchestrator's token.
    pub(crate) async fn start() -> Self {
        Self::prepare(3, "").begin().await
    }

    /// Starts a cluster with certificates from `ringfence cluster certs`.
    pub(crate) async fn start_with_certificates() -> Self {
        let mut cluster = Self::prepare(
            3,
            "tls.api_cert_file = \"certs/node-{id}.pem\"\n\
             tls.api_key_file = \"certs/node-{id}-key.pem\"\n\
             tls.peer_cert_file = \"certs/node-{id}.pem\"\n\
             tls.peer_key_file = \"certs/node-{id}-key.pem\"\n\
             tls.ca_file = \"certs/ca.pem\"\n",
        );
        make_certificates(&cluster.certificates(), &[1, 2, 3]);
        for node in &mut cluster.nodes {
            node.api = node.api.replace("http://", "https://");
        }
        cluster.begin().await
    }

    /// Returns the certificate directory, which may not exist.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.directory.path().join("certs")
    }

    /// Returns a node's API address.
    pub(crate) fn api(&self, id: u64) -> &str {
        &self.nodes[usize::try_from(id).unwrap() - 1].api
    }

    /// Starts a cluster with data directories on dedicated file systems.
    pub(crate) async fn start_on(mount: impl Fn(u64, &Path) -> Option<Mount>) -> Self {
        let mut cluster = Self::prepare(3, "");
        for id in 1..=3 {
            let directory = cluster.data_dir(id);
            fs::create_dir(&directory).unwrap();
            cluster.mounts.extend(mount(id, &directory));
        }
        cluster.begin().await
    }

    async fn begin(mut self) -> Self {
        for id in 1..=3 {
            self.spawn(id, id == 1);
        }
        let admin = self.token(&self.operator, "admin").await;
        self.orchestrator = self.token(&admin, "orchestrator").await;
        self
    }

    fn prepare(count: u64, more: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        make(&["audit", "keygen"], &root.join("audit.key"), &[]);
        let key = root.join("signing.pem");
        make(&["cluster", "keygen"], &key, &[]);
        let operator = "operator-token-of-a-test".to_owned();
        fs::write(root.join("operator.token"), &operator).unwrap();
        let ports: Vec<_> = (0..count).map(|_| [ReservedPort::new(), ReservedPort::new()]).collect();
        let initial: Vec<_> = ports
            .iter()
            .zip(1..)
            .map(|([_, peer], id)| format!("\"{id}=127.0.0.1:{}\"", peer.number))
            .collect();
        let initial = initial.join(", ");
        let node = |(ports, id)| Node::prepare(root, id, ports, &initial, more);
        let nodes = ports.into_iter().zip(1..).map(node).collect();
        Self { mounts: Vec::new(), directory, nodes, orchestrator: String::new(), operator }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        &mut self.nodes[usize::try_from(id).unwrap() - 1]
    }

    /// Configures a new non-member node without starting it, and returns its ID.
    pub(crate) fn prepare_newcomer(&mut self) -> u64 {
        let id = self.nodes.len() as u64 + 1;
        self.nodes.push(Node::prepare(
            self.directory.path(),
            id,
            [ReservedPort::new(), ReservedPort::new()],
            "",
            "",
        ));
        id
    }

    /// Starts a new non-member node and returns its ID.
    pub(crate) fn spawn_newcomer(&mut self) -> u64 {
        let id = self.prepare_newcomer();
        self.spawn(id, false);
        id
    }

    /// Returns a node's peer address.
    pub(crate) fn peer(&self, id: u64) -> String {
        self.nodes[usize::try_from(id).unwrap() - 1].peer.clone()
    }

    /// Returns the cluster's root directory.
    pub(crate) fn root(&self) -> &Path {
        self.directory.path()
    }

    /// A node's configuration.
    pub(crate) fn config(&self, id: u64) -> PathBuf {
        self.nodes[usize::try_from(id).unwrap() - 1].config.clone()
    }

    /// Deletes the data directory of a stopped node.
    pub(crate) fn wipe(&self, id: u64) {
        fs::remove_dir_all(self.data_dir(id)).unwrap();
    }

    /// Runs a command as the operator.
    pub(crate) async fn ringfence(&self, arguments: &[&str]) -> Output {
        let urls: Vec<_> = self.nodes.iter().map(|node| node.api.as_str()).collect();
        let mut command = tokio::process::Command::from(ringfence());
        command.args(["--url", &urls.join(","), "--token", &self.operator]).args(arguments);
        command.output().await.unwrap()
    }

    /// Starts a node that isn't running.
    pub(crate) fn spawn(&mut self, id: u64, bootstrap: bool) {
        self.spawn_with(id, bootstrap, None);
    }

    /// Starts a stopped node with the most verbose logging.
    pub(crate) fn spawn_talkative(&mut self, id: u64) {
        self.spawn_with(id, false, Some(("RINGFENCE_LOG", "debug")));
    }

    /// Starts a stopped node as the next build, which supports one more feature level.
    #[cfg_attr(not(feature = "planted"), expect(dead_code, reason = "only that build can pretend"))]
    pub(crate) fn spawn_next_build(&mut self, id: u64) {
        self.spawn_with(id, false, Some((planted::LEVELS_AHEAD, "1")));
    }

    fn spawn_with(&mut self, id: u64, bootstrap: bool, variable: Option<(&str, &str)>) {
        let node = self.node(id);
        assert!(node.child.is_none(), "node {id} is running");
        let log = fs::File::options().create(true).append(true).open(&node.log).unwrap();
        let mut command = ringfence();
        command.arg("serve").arg("--config").arg(&node.config).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        command.envs(variable);
        if bootstrap {
            command.arg("--bootstrap");
        }
        node.child = Some(command.spawn().unwrap());
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self, id: u64) {
        if let Some(mut child) = self.node(id).child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    pub(crate) fn is_running(&mut self, id: u64) -> bool {
        self.node(id).child.is_some()
    }

    /// Returns whether a started node is still running.
    pub(crate) fn is_alive(&mut self, id: u64) -> bool {
        self.node(id).child.as_mut().unwrap().try_wait().unwrap().is_none()
    }

    /// Returns the log of a node that exited with a failure, or `None` if it is still running.
    pub(crate) fn has_ended(&mut self, id: u64) -> Option<String> {
        let status = self.node(id).child.as_mut().unwrap().try_wait().unwrap()?;
        assert!(!status.success(), "node {id} ended as if nothing was wrong");
        self.node(id).child = None;
        Some(self.log(id))
    }

    /// Returns a running node's memory usage in KiB.
    pub(crate) fn memory_kib(&self, id: u64) -> u64 {
        let child = self.nodes[usize::try_from(id).unwrap() - 1].child.as_ref().unwrap();
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Returns the CPU time of a node's threads with this name, in ticks (`utime`, proc_pid_stat(5)).
    pub(crate) fn ticks_of_threads(&self, id: u64, name: &str) -> u64 {
        let child = self.nodes[usize::try_from(id).unwrap() - 1].child.as_ref().unwrap();
        let ticks = |thread: fs::DirEntry| {
            let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
            stat.split_once(&format!("({name}) "))?.1.split(' ').nth(11)?.parse::<u64>().ok()
        };
        fs::read_dir(format!("/proc/{}/task", child.id())).unwrap().flatten().filter_map(ticks).sum()
    }

    /// Returns a node's metrics, or `None` if it does not respond.
    pub(crate) async fn metrics(&self, id: u64) -> Option<String> {
        let client = self.client_of(id, &self.orchestrator);
        let metrics = client.send(Call::get("/metrics")).await.ok()?.body;
        Some(String::from_utf8_lossy(&metrics).into_owned())
    }

    /// Returns the leader as reported by one node.
    pub(crate) async fn leader_as_seen_by(&self, id: u64) -> Option<u64> {
        self.client_of(id, &self.orchestrator).cluster().await.ok()?.body.leader
    }

    /// Sends a signal to a running node.
    pub(crate) fn signal(&mut self, id: u64, signal: Signal) {
        let child = self.node(id).child.as_ref().unwrap();
        kill_process(Pid::from_child(child), signal).unwrap();
    }

    /// Sends SIGTERM and waits for the node to exit.
    pub(crate) fn terminate(&mut self, id: u64) {
        self.signal(id, Signal::TERM);
        let status = self.node(id).child.take().unwrap().wait().unwrap();
        assert!(status.success(), "node {id} ended with {status}: {}", self.log(id));
    }

    /// Waits for a node to exit on its own.
    pub(crate) async fn ended(&mut self, id: u64) -> ExitStatus {
        let mut child = self.node(id).child.take().unwrap();
        until(async || child.try_wait().unwrap()).await
    }

    /// Returns a node's log output.
    pub(crate) fn log(&mut self, id: u64) -> String {
        fs::read_to_string(&self.node(id).log).unwrap_or_default()
    }

    pub(crate) fn data_dir(&self, id: u64) -> PathBuf {
        self.directory.path().join(format!("node-{id}"))
    }

    /// A client of all nodes.
    pub(crate) fn client(&self, token: &str) -> Client {
        self.client_to(self.nodes.iter().map(|node| node.api.clone()), token)
    }

    /// A client of one node.
    pub(crate) fn client_of(&self, id: u64, token: &str) -> Client {
        self.client_to([self.api(id).to_owned()], token)
    }

    fn client_to(&self, urls: impl IntoIterator<Item = String>, token: &str) -> Client {
        let builder = Client::builder().nodes(urls).token(token);
        match fs::read(self.certificates().join("ca.pem")) {
            Ok(ca) => builder.ca_certificate(ca).build().unwrap(),
            Err(_) => builder.build().unwrap(),
        }
    }

    /// Returns a single-node client with a 1 s deadline.
    pub(crate) fn impatient_client_of(&self, id: u64, token: &str) -> Client {
        let url = self.nodes[usize::try_from(id).unwrap() - 1].api.clone();
        Client::builder().node(url).token(token).deadline(Duration::from_secs(1)).build().unwrap()
    }

    /// Creates a token, authenticating with `by`.
    pub(crate) async fn token(&self, by: &str, role: &str) -> String {
        let body: CreateToken =
            serde_json::from_value(serde_json::json!({"name": "test", "role": role, "tenant": "default"}))
                .unwrap();
        let client = self.client(by);
        // If the first response is lost in an election, its replay has no secret.
        until(async || client.api().create_token(&body, None).await.ok()?.body.secret).await
    }

    /// Waits until the running nodes agree on a leader that is one of them.
    pub(crate) async fn leader(&mut self) -> u64 {
        let running: Vec<_> = (1..=self.nodes.len() as u64).filter(|id| self.is_running(*id)).collect();
        self.leader_of(&running).await
    }

    /// Waits until these nodes agree on a leader that is one of them.
    pub(crate) async fn leader_of(&self, running: &[u64]) -> u64 {
        let clients: Vec<_> = running.iter().map(|id| self.client_of(*id, &self.orchestrator)).collect();
        until(async || {
            let mut leaders = Vec::new();
            for client in &clients {
                leaders.push(client.cluster().await.ok()?.body.leader?);
            }
            leaders.dedup();
            (leaders.len() == 1 && running.contains(&leaders[0])).then(|| leaders[0])
        })
        .await
    }

    /// A new run, and a client with its credential.
    pub(crate) async fn run(&self) -> (Run, Client) {
        let body: CreateRun = serde_json::from_value(serde_json::json!({"name": "test"})).unwrap();
        let orchestrator = self.client(&self.orchestrator);
        let run = until(async || orchestrator.api().create_run(&body, None).await.ok()).await.body;
        let client = self.client(run.token.as_deref().unwrap());
        (run, client)
    }
}

/// Runs a command that generates files before the cluster starts.
fn make(command: &[&str], place: &Path, more: &[String]) {
    let mut program = ringfence();
    let made = program.args(command).arg(place).args(more).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

/// Generates node certificates for the cluster `ringfence`, signed by the CA in the directory.
pub(crate) fn make_certificates(dir: &Path, nodes: &[u64]) {
    let nodes: Vec<_> = nodes.iter().map(|id| format!("--node={id}=127.0.0.1,localhost")).collect();
    make(&["cluster", "certs", "--name", "ringfence", "--dir"], dir, &nodes);
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in 1..=self.nodes.len() as u64 {
            self.kill(id);
            if std::thread::panicking() {
                println!("--- node {id}\n{}", self.log(id));
            }
        }
    }
}

/// The body of an acquire of one exclusive scope.
pub(crate) fn exclusive(scope: &str, ttl_ms: u64) -> AcquireLease {
    let body = serde_json::json!({"write_set": [{"scope": scope, "mode": "exclusive"}], "ttl_ms": ttl_ms});
    serde_json::from_value(body).unwrap()
}

/// Acquires a lease, retrying on conflicts and while there is no leader.
pub(crate) async fn acquire(client: &Client, scope: &str, ttl_ms: u64) -> Lease {
    until(async || client.api().acquire(&exclusive(scope, ttl_ms), None).await.ok()).await.body
}

/// Returns the error code of a rejected request.
pub(crate) fn code<T>(response: Result<T, Error>) -> Option<ErrorCode> {
    response.err().and_then(|error| error.code())
}
