//! In-process nodes on ephemeral ports.
use ed25519_dalek::{
    SigningKey,
    pkcs8::{EncodePrivateKey, spki::der::pem::LineEnding},
};
use ringfence::{
    config::Config,
    node::{Listeners, NodeError, run},
};
use std::{fs, net::SocketAddr, path::Path, time::Duration};
use tempfile::TempDir;
use tokio::{net::TcpListener, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

/// Timeout for an expected state, generous because test machines are busy.
pub(crate) const WAIT_LIMIT: Duration = Duration::from_secs(30);
/// Polling interval.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);
/// Operator token of all test nodes.
pub(crate) const OPERATOR: &str = "operator-token-of-a-test";
/// Signing key seed of all test nodes.
pub(crate) const SIGNING_SEED: [u8; 32] = [7; 32];

/// Polls `look` until it returns a value.
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(started.elapsed() < WAIT_LIMIT, "timed out waiting: {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// One node.
pub(crate) struct Node {
    pub(crate) api: SocketAddr,
    pub(crate) stop: CancellationToken,
    pub(crate) running: JoinSet<Result<(), NodeError>>,
}

impl Node {
    /// Shuts the node down gracefully and waits for it to stop.
    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        self.running.join_next().await.unwrap().unwrap().unwrap();
    }
}

/// Nodes 1 to `count` of one cluster, in a directory that is removed on drop.
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    _directory: TempDir,
}

impl Nodes {
    pub(crate) fn of(node: Node, directory: TempDir) -> Self {
        Self { nodes: vec![node], _directory: directory }
    }

    /// Starts the nodes. If `begin` is set, the first one bootstraps the cluster.
    pub(crate) async fn start(count: u64, begin: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        write_secrets(directory.path());
        let mut listeners = Vec::new();
        for _ in 0..count {
            listeners.push(Listeners { api: bind().await, peers: bind().await });
        }
        let members: Vec<_> =
            (1..).zip(&listeners).map(|(id, node)| format!("{id}={}", peers(node))).collect();
        let mut nodes = Vec::new();
        for (id, listeners) in (1..).zip(listeners) {
            let config = config(directory.path(), id, &listeners, &members);
            let (api, stop) = (listeners.api.local_addr().unwrap(), CancellationToken::new());
            let mut running = JoinSet::new();
            running.spawn(run(config, begin && id == 1, listeners, stop.clone()));
            nodes.push(Node { api, stop, running });
        }
        Self { nodes, _directory: directory }
    }
}

async fn bind() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

fn peers(node: &Listeners) -> SocketAddr {
    node.peers.local_addr().unwrap()
}

fn write_secrets(directory: &Path) {
    let key = SigningKey::from_bytes(&SIGNING_SEED).to_pkcs8_pem(LineEnding::LF).unwrap();
    fs::write(directory.join("signing.pem"), key.as_bytes()).unwrap();
    fs::write(directory.join("operator.token"), OPERATOR).unwrap();
    fs::write(directory.join("audit.key"), format!("rfa_{}E", "B".repeat(42))).unwrap();
}

fn config(directory: &Path, id: u64, listeners: &Listeners, members: &[String]) -> Config {
    let members: Vec<_> = members.iter().map(|member| format!("{member:?}")).collect();
    let file = directory.join(format!("node-{id}.toml"));
    let text = format!(
        "node = {{ id = {id}, data_dir = \"node-{id}\" }}\n\
         api.listen = \"{}\"\n\
         peer.listen = \"{}\"\n\
         cluster.initial = [{}]\n\
         auth.operator_token_file = \"operator.token\"\n\
         audit.key_file = \"audit.key\"\n\
         signing.key_files = [\"signing.pem\"]\n",
        listeners.api.local_addr().unwrap(),
        peers(listeners),
        members.join(", ")
    );
    fs::write(&file, text).unwrap();
    Config::load(&file).unwrap()
}
