//! Benchmark driver for a three-node ZooKeeper ensemble.
use super::{
    System, TTL, Workload,
    cluster::{Cluster, agreed_leader},
};
use crate::{
    load::{Client, Pending},
    server::{Server, free_port, parse_version},
};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use std::{fs, mem::ManuallyDrop, path::Path, process::Command, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use zookeeper_client::{Acls, Client as Api, CreateMode, CreateOptions, LockPrefix};

const EPHEMERAL: CreateOptions<'static> = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
/// The JAR from Debian's package. Its manifest lists its dependencies.
const CLASSES: &str = "/usr/share/java/zookeeper.jar";
/// Common settings. The default limit of 60 connections per address is disabled, because all clients use
/// loopback.
const SETTINGS: &str =
    "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n";

#[derive(Debug)]
pub(super) struct ZooKeeper {
    version: String,
    cluster: Cluster,
}

impl ZooKeeper {
    pub(super) async fn start(directory: &Path) -> Result<Self> {
        let directory = directory.join("zookeeper");
        fs::create_dir(&directory)?;
        let ports =
            (1..=3).map(|_| Ok([free_port()?, free_port()?, free_port()?])).collect::<Result<Vec<_>>>()?;
        let members: String = (1..)
            .zip(&ports)
            .map(|(id, [_, peer, election])| format!("server.{id}=127.0.0.1:{peer}:{election}\n"))
            .collect();
        let mut servers = Vec::new();
        for (id, [port, ..]) in (1..).zip(&ports) {
            let data = directory.join(format!("node-{id}"));
            fs::create_dir(&data)?;
            fs::write(data.join("myid"), format!("{id}\n"))?;
            let config = directory.join(format!("node-{id}.cfg"));
            let own = format!("dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\n", data.display());
            fs::write(&config, format!("{SETTINGS}{own}{members}"))?;
            let mut command = Command::new("java");
            command.args(["-cp", CLASSES, "org.apache.zookeeper.server.quorum.QuorumPeerMain"]).arg(config);
            servers.push(Server::start(command, directory.join(format!("node-{id}.log")))?);
        }
        let addresses: Vec<_> = ports.iter().map(|[port, ..]| format!("127.0.0.1:{port}")).collect();
        let cluster = Cluster::settle(servers, addresses, |addresses| Box::pin(leader(addresses))).await?;
        let version = parse_version(&status(&cluster.addresses()[0]).await?)
            .context("ZooKeeper did not report a version")?;
        let api = Api::connect(&cluster.addresses()[0]).await?;
        for path in ["/bench", "/bench/contended"] {
            api.create(path, b"", &PERSISTENT).await?;
        }
        Ok(Self { version, cluster })
    }

    async fn client(&self, work: Workload, resources: Vec<String>, node: usize) -> Result<Box<dyn Client>> {
        let mut nodes = self.cluster.addresses_from(node);
        if work != Workload::Failover {
            nodes.truncate(1);
        }
        let nodes = nodes.join(",");
        let api =
            Api::connector().with_session_timeout(TTL).with_connection_timeout(TTL).connect(&nodes).await?;
        let paths: Vec<_> = resources.iter().map(|resource| format!("/{resource}")).collect();
        if matches!(work, Workload::Owner | Workload::RenewTogether { .. }) {
            try_join_all(paths.iter().map(|path| api.create(path, b"owner", &EPHEMERAL))).await?;
        }
        Ok(Box::new(Session { api, paths, next: 0, work }))
    }
}

/// Returns a node's status, using the plain-text four-letter command `srvr`.
async fn status(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"srvr").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn leader(addresses: &[String]) -> Result<usize> {
    let mut leaders = Vec::new();
    for (nth, address) in addresses.iter().enumerate() {
        let response = status(address).await?;
        match response.lines().find_map(|line| line.strip_prefix("Mode: ")) {
            Some("leader") => leaders.push(nth),
            Some("follower") => {}
            _ => bail!("{address} is not ready"),
        }
    }
    ensure!(!leaders.is_empty(), "the cluster has no leader");
    agreed_leader(&leaders)
}

impl System for ZooKeeper {
    fn name(&self) -> &'static str {
        "ZooKeeper"
    }

    fn about(&self) -> String {
        format!("{}; 3 nodes, default settings, every change synced to disk by a majority", self.version)
    }

    fn describe_workload(&self, work: Workload) -> Option<&'static str> {
        match work {
            Workload::Cycle => Some("create and delete an ephemeral znode"),
            Workload::HandOff => Some("Curator's lock recipe, in FIFO order"),
            Workload::Owner => Some("`sync`, then read the znode"),
            Workload::Renew { .. } => {
                Some("a small read that, like a ping, renews the session and its ephemeral znodes in memory")
            }
            Workload::RenewTogether { .. } => Some(
                "znodes have no lease of their own, so one small read renews the session, and counts for each of its ephemeral znodes",
            ),
            Workload::Failover => Some("the client uses all nodes and retries until it succeeds"),
            Workload::CycleOfNewLease
            | Workload::Write
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::RenewUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => None,
        }
    }

    /// Allows time for JIT compilation, before which requests take twice as long.
    fn warm_up(&self) -> Duration {
        Duration::from_secs(100)
    }

    fn servers(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn cluster(&mut self) -> Option<&mut Cluster> {
        Some(&mut self.cluster)
    }

    fn connect(&self, work: Workload, resources: Vec<String>, node: usize) -> Pending<'_, Box<dyn Client>> {
        Box::pin(self.client(work, resources, node))
    }

    fn stop(self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(self.cluster.stop())
    }
}

struct Session {
    api: Api,
    paths: Vec<String>,
    next: usize,
    work: Workload,
}

impl Session {
    async fn work(&mut self) -> Result<u32> {
        let path = &self.paths[self.next];
        match self.work {
            Workload::RenewUnsigned { .. }
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => {
                bail!("unsupported workload")
            }
            Workload::Cycle | Workload::CycleOfNewLease | Workload::Write | Workload::Failover => {
                self.api.create(path, b"owner", &EPHEMERAL).await?;
                self.api.delete(path, None).await?;
            }
            Workload::HandOff => {
                let prefix = LockPrefix::new_curator(path, "lock-")?;
                // Dropping the lock would delete it asynchronously. Delete it explicitly, and only once, to
                // match the work of the other systems.
                let lock = ManuallyDrop::new(self.api.lock(prefix, b"owner", Acls::anyone_all()).await?);
                self.api.delete(lock.lock_path(), None).await?;
            }
            Workload::Owner => {
                // Pipeline the two requests to save a round trip.
                let synced = self.api.sync(path);
                let read = self.api.get_data(path);
                synced.await?;
                read.await?;
            }
            Workload::Renew { .. } => {
                self.api.check_stat("/bench").await?;
            }
            Workload::RenewTogether { .. } => {
                self.api.check_stat(path).await?.context("an ephemeral znode is unexpectedly missing")?;
                return Ok(u32::try_from(self.paths.len())?);
            }
        }
        Ok(1)
    }
}

impl Client for Session {
    fn step(&mut self) -> Pending<'_, u32> {
        Box::pin(self.work())
    }

    fn switch_resource(&mut self) {
        self.next = (self.next + 1) % self.paths.len();
    }
}
