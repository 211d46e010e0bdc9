//! Benchmark driver for a three-node etcd cluster.
use super::{
    LONG_TTL, System, TTL, Workload,
    cluster::{Cluster, agreed_leader},
};
use crate::{
    delay::delayed,
    load::{Client, Pending},
    mass_expiry::MassExpiryClient,
    server::{Server, free_port, version},
};
use anyhow::{Context, Result, bail, ensure};
use etcd_client::{
    Client as Api, Compare, CompareOp, ConnectOptions, GetOptions, LeaseKeepAliveStream, LeaseKeeper,
    LockOptions, PutOptions, Txn, TxnOp,
};
use std::{fs, path::Path, process::Command, time::Duration};

/// Report name.
pub(crate) const ETCD: &str = "etcd";
/// The program that `bench/peers` provides, because the system's own may be older than 3.5.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/peers/etcd");
/// Request timeout during failover. A leaderless node holds a request for 7 s even if an election completes
/// after 1 s, so the client retries earlier.
const FAILOVER_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Etcd {
    version: String,
    cluster: Cluster,
}

impl Etcd {
    pub(super) async fn start(directory: &Path, delay: Duration) -> Result<Self> {
        let version = version(Path::new(PROGRAM), "--version")?;
        let directory = directory.join("etcd");
        fs::create_dir(&directory)?;
        let ports = (1..=3).map(|_| Ok((free_port()?, free_port()?))).collect::<Result<Vec<_>>>()?;
        let urls: Vec<_> = ports.iter().map(|(api, _)| format!("http://127.0.0.1:{api}")).collect();
        let advertise = |(_, peer): &(u16, u16)| Ok(format!("http://127.0.0.1:{}", delayed(*peer, delay)?));
        let advertised = ports.iter().map(advertise).collect::<Result<Vec<_>>>()?;
        let members: Vec<_> = (1..).zip(&advertised).map(|(id, url)| format!("node-{id}={url}")).collect();
        let mut servers = Vec::new();
        for (id, (url, (_, peer))) in (1..).zip(urls.iter().zip(&ports)) {
            let name = format!("node-{id}");
            let peer = format!("http://127.0.0.1:{peer}");
            let mut command = Command::new(PROGRAM);
            command.args(["--name", &name, "--initial-cluster", &members.join(","), "--log-level", "warn"]);
            command.arg("--data-dir").arg(directory.join(&name));
            command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &advertised[id - 1]]);
            servers.push(Server::start(command, directory.join(format!("{name}.log")))?);
        }
        let cluster = Cluster::settle(servers, urls, |urls| Box::pin(leader(urls))).await?;
        Ok(Self { version, cluster })
    }

    async fn client(&self, work: Workload, resources: Vec<String>, node: usize) -> Result<Box<dyn Client>> {
        let (mut nodes, mut options) = (self.cluster.addresses_from(node), ConnectOptions::new());
        if work == Workload::Failover {
            options = options.with_timeout(FAILOVER_REQUEST_TIMEOUT);
        } else {
            nodes.truncate(1);
        }
        let mut api = Api::connect(nodes, Some(options)).await?;
        let session = grant(&mut api, LONG_TTL).await?;
        let key = resources[0].clone().into_bytes();
        let keys = || resources.iter().map(|resource| resource.clone().into_bytes()).collect();
        let job = match work {
            Workload::Cycle | Workload::Failover => Job::Cycle { keys: keys(), next: 0, session },
            Workload::CycleOfNewLease => Job::CycleOfNewLease { key },
            Workload::RenewUnsigned { .. }
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => {
                bail!("unsupported workload")
            }
            Workload::Write => Job::Write { key, session, exists: false },
            Workload::HandOff => Job::HandOff { key, session },
            Workload::Owner => {
                api.put(key.clone(), "owner", Some(PutOptions::new().with_lease(session))).await?;
                Job::Owner { key }
            }
            Workload::Renew { .. } => {
                Job::Renew { leases: grant_all(&mut api, resources.len()).await?, next: 0 }
            }
            Workload::RenewTogether { .. } => {
                Job::RenewTogether { leases: grant_all(&mut api, resources.len()).await? }
            }
        };
        Ok(Box::new(Session { api, job }))
    }
}

async fn leader(urls: &[String]) -> Result<usize> {
    let (mut members, mut leaders) = (Vec::new(), Vec::new());
    for url in urls {
        let status = Api::connect([url], None).await?.status().await?;
        members.push(status.header().context("the etcd status response has no header")?.member_id());
        leaders.push(status.leader());
    }
    let place = |leader: &u64| {
        members.iter().position(|member| member == leader).context("the cluster has no leader")
    };
    agreed_leader(&leaders.iter().map(place).collect::<Result<Vec<_>>>()?)
}

async fn grant(api: &mut Api, ttl: Duration) -> Result<i64> {
    Ok(api.lease_grant(i64::try_from(ttl.as_secs())?, None).await?.id())
}

/// A lease's stream of keep-alive requests and responses.
type KeepAlive = (LeaseKeeper, LeaseKeepAliveStream);

async fn grant_all(api: &mut Api, count: usize) -> Result<Vec<KeepAlive>> {
    let mut leases = Vec::new();
    for _ in 0..count {
        let lease = grant(api, LONG_TTL).await?;
        leases.push(api.lease_keep_alive(lease).await?);
    }
    Ok(leases)
}

/// Sends a keep-alive for each lease before it waits for any response, because etcd has no batch request.
async fn renew(leases: &mut [KeepAlive]) -> Result<()> {
    for (keeper, _) in &mut *leases {
        keeper.keep_alive().await?;
    }

    for (_, responses) in leases {
        let response = responses.message().await?.context("the keep-alive stream closed")?;
        ensure!(response.ttl() > 0, "a lease ended unexpectedly");
    }
    Ok(())
}

impl System for Etcd {
    fn name(&self) -> &'static str {
        ETCD
    }

    fn about(&self) -> String {
        format!("{}; 3 nodes, default settings, every change synced to disk by a majority", self.version)
    }

    fn describe_workload(&self, work: Workload) -> Option<&'static str> {
        match work {
            Workload::Cycle | Workload::Write => {
                Some("put a key if absent under the client's session lease, then delete it")
            }
            Workload::CycleOfNewLease => {
                Some("grant a lease, put a key under it if absent, then revoke the lease")
            }
            Workload::HandOff => Some("`Lock` and `Unlock`, in FIFO order"),
            Workload::Owner => Some("a linearizable `Range` of the key"),
            Workload::Renew { .. } => {
                Some("`LeaseKeepAlive`, one lease per request, handled in the leader's memory")
            }
            Workload::RenewTogether { .. } => Some(
                "no batch request exists, so the client sends a `LeaseKeepAlive` for each lease, then waits for all responses",
            ),
            Workload::Failover => {
                Some("the client connects to all nodes and retries with a timeout of 0.5 s")
            }
            Workload::RenewTogetherUnsigned { .. }
            | Workload::RenewUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => None,
        }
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

    fn mass_expiry_client(&self, resources: Vec<String>) -> Option<Pending<'_, Box<dyn MassExpiryClient>>> {
        Some(Box::pin(async {
            let api = Api::connect([&self.cluster.addresses()[0]], None).await?;
            Ok(Box::new(Holder { api, resources }) as Box<dyn MassExpiryClient>)
        }))
    }

    fn stop(self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(self.cluster.stop())
    }
}

/// A client that creates keys, each under its own lease.
struct Holder {
    api: Api,
    /// Remaining resources. The last one is kept to derive the common key prefix.
    resources: Vec<String>,
}

impl MassExpiryClient for Holder {
    fn acquire_next(&mut self, ttl: Duration) -> Pending<'_, ()> {
        Box::pin(async move {
            // etcd TTLs are whole seconds. Round down so that no lease outlives the common deadline.
            let lease = grant(&mut self.api, ttl).await?;
            let resource = self.resources.last().context("no unused resource remains")?;
            create(&mut self.api, resource.as_bytes(), lease).await?;
            if self.resources.len() > 1 {
                self.resources.pop();
            }
            Ok(())
        })
    }

    fn all_expired(&mut self) -> Pending<'_, bool> {
        Box::pin(async move {
            let name = self.resources.last().context("no unused resource remains")?;
            let (all, _) = name.rsplit_once('-').context("the resource name has no numeric suffix")?;
            let count = GetOptions::new().with_prefix().with_count_only();
            Ok(self.api.get(format!("{all}-"), Some(count)).await?.count() == 0)
        })
    }
}

struct Session {
    api: Api,
    job: Job,
}

enum Job {
    Cycle { keys: Vec<Vec<u8>>, next: usize, session: i64 },
    CycleOfNewLease { key: Vec<u8> },
    HandOff { key: Vec<u8>, session: i64 },
    Write { key: Vec<u8>, session: i64, exists: bool },
    Owner { key: Vec<u8> },
    Renew { leases: Vec<KeepAlive>, next: usize },
    RenewTogether { leases: Vec<KeepAlive> },
}

impl Session {
    async fn work(&mut self) -> Result<u32> {
        let api = &mut self.api;
        match &mut self.job {
            Job::Cycle { keys, next, session } => {
                let key = &keys[*next];
                create(api, key, *session).await?;
                api.delete(key.clone(), None).await?;
            }
            Job::Write { key, session, exists } => {
                if *exists {
                    api.delete(key.clone(), None).await?;
                } else {
                    create(api, key, *session).await?;
                }
                *exists = !*exists;
            }
            Job::CycleOfNewLease { key } => {
                let lease = grant(api, TTL).await?;
                create(api, key, lease).await?;
                api.lease_revoke(lease).await?;
            }
            Job::HandOff { key, session } => {
                let lock = api.lock(key.clone(), Some(LockOptions::new().with_lease(*session))).await?;
                api.unlock(lock.key()).await?;
            }
            Job::Owner { key } => {
                ensure!(api.get(key.clone(), None).await?.count() == 1, "a key is unexpectedly missing");
            }
            Job::Renew { leases, next } => {
                renew(std::slice::from_mut(&mut leases[*next])).await?;
                *next = (*next + 1) % leases.len();
            }
            Job::RenewTogether { leases } => {
                renew(leases).await?;
                return Ok(u32::try_from(leases.len())?);
            }
        }
        Ok(1)
    }
}

/// Puts a key under a lease. Fails if the key exists.
async fn create(api: &mut Api, key: &[u8], lease: i64) -> Result<()> {
    let absent = Compare::create_revision(key, CompareOp::Equal, 0);
    let put = TxnOp::put(key, "owner", Some(PutOptions::new().with_lease(lease)));
    let created = api.txn(Txn::new().when([absent]).and_then([put])).await?.succeeded();
    ensure!(created, "an uncontended key already exists");
    Ok(())
}

impl Client for Session {
    fn clean_up(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            if let Job::Renew { leases, .. } | Job::RenewTogether { leases } = &self.job {
                for lease in leases.iter().map(|(keeper, _)| keeper.id()).collect::<Vec<_>>() {
                    self.api.lease_revoke(lease).await?;
                }
            }
            Ok(())
        })
    }

    fn step(&mut self) -> Pending<'_, u32> {
        Box::pin(self.work())
    }

    fn switch_resource(&mut self) {
        if let Job::Cycle { keys, next, .. } = &mut self.job {
            *next = (*next + 1) % keys.len();
        }
    }
}
