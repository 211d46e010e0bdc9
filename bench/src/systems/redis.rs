//! Benchmark driver for one Redis server, with or without fsync, as an unreplicated baseline.
use super::{LONG_TTL, System, TTL, Workload, pause, stop_all};
use crate::{
    load::{Client, Pending},
    server::{Server, free_port, version},
};
use anyhow::{Result, bail, ensure};
use redis::{Client as Address, Script, aio::MultiplexedConnection};
use std::{fs, path::Path, process::Command, time::Duration};

const PROGRAM: &str = "/usr/bin/redis-server";
/// Script that returns the fence, or nil if the resource is already held.
const ACQUIRE: &str = "
    if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return redis.call('INCR', KEYS[2]) end
    return false";
const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const RENEW: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return 0";

/// Redis durability mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fsync {
    /// Syncs each write before responding.
    Always,
    /// Takes periodic snapshots. A crash can lose the last minute to hour of writes.
    ByDefault,
}

#[derive(Debug)]
pub(super) struct Redis {
    version: String,
    server: Server,
    address: Address,
    fsync: Fsync,
}

impl Redis {
    pub(super) async fn start(directory: &Path, fsync: Fsync) -> Result<Self> {
        let directory = directory.join(format!("redis-{fsync:?}"));
        fs::create_dir(&directory)?;
        let port = free_port()?;
        let mut command = Command::new(PROGRAM);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"]).arg(&directory);
        if fsync == Fsync::Always {
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
        }
        let mut server = Server::start(command, directory.join("log"))?;
        let address = Address::open(format!("redis://127.0.0.1:{port}/"))?;
        server.wait_until(async || Ok(address.get_multiplexed_async_connection().await?)).await?;
        let version = version(Path::new(PROGRAM), "--version")?;
        Ok(Self { version, server, address, fsync })
    }

    async fn client(&self, work: Workload, resources: Vec<String>) -> Result<Box<dyn Client>> {
        let connection = self.address.get_multiplexed_async_connection().await?;
        let mut session = Session {
            connection,
            acquire: Script::new(ACQUIRE),
            release: Script::new(RELEASE),
            renew: Script::new(RENEW),
            owner: format!("owner of {}", resources[0]),
            resources,
            next: 0,
            work,
        };
        match work {
            Workload::Cycle
            | Workload::CycleOfNewLease
            | Workload::Write
            | Workload::HandOff
            | Workload::Failover => {}
            Workload::RenewUnsigned { .. }
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => {
                bail!("unsupported workload")
            }
            Workload::Owner => drop(session.acquire(LONG_TTL).await?),
            Workload::Renew { .. } | Workload::RenewTogether { .. } => {
                for _ in 0..session.resources.len() {
                    session.acquire(LONG_TTL).await?;
                    session.next_resource();
                }
            }
        }
        Ok(Box::new(session))
    }
}

impl System for Redis {
    fn name(&self) -> &'static str {
        match self.fsync {
            Fsync::Always => "Redis, fsync",
            Fsync::ByDefault => "Redis",
        }
    }

    fn about(&self) -> String {
        let settings = match self.fsync {
            Fsync::Always => "`appendonly yes`, `appendfsync always`: every change synced to disk",
            Fsync::ByDefault => "default settings: periodic snapshots, so a crash loses later writes",
        };
        format!("{}; 1 server, {settings}", self.version)
    }

    fn describe_workload(&self, work: Workload) -> Option<&'static str> {
        match work {
            Workload::Cycle => Some(
                "a script with `SET NX PX` and `INCR` of the fence, then one with `DEL` if the \
                     owner matches",
            ),
            Workload::HandOff => Some("as for lease cycles, polling every 5 ms, in no guaranteed order"),
            Workload::Owner => Some("`GET`"),
            Workload::Renew { .. } => Some("a script with `PEXPIRE` if the owner matches"),
            Workload::CycleOfNewLease
            | Workload::Write
            | Workload::RenewTogether { .. }
            | Workload::Failover
            | Workload::RenewUnsigned { .. }
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => None,
        }
    }

    fn servers(&self) -> Vec<u32> {
        vec![self.server.pid()]
    }

    fn connect(&self, work: Workload, resources: Vec<String>, _: usize) -> Pending<'_, Box<dyn Client>> {
        Box::pin(self.client(work, resources))
    }

    fn stop(self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(stop_all(vec![self.server]))
    }
}

struct Session {
    connection: MultiplexedConnection,
    acquire: Script,
    release: Script,
    renew: Script,
    owner: String,
    resources: Vec<String>,
    next: usize,
    work: Workload,
}

fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

impl Session {
    /// Advances to the next resource, wrapping around.
    fn next_resource(&mut self) {
        self.next = (self.next + 1) % self.resources.len();
    }

    /// Acquires the current resource and returns its fence, or `None` if it is already held.
    async fn acquire(&mut self, ttl: Duration) -> Result<Option<u64>> {
        let mut script = self.acquire.key(&self.resources[self.next]);
        script.key("fences").arg(&self.owner).arg(milliseconds(ttl));
        Ok(script.invoke_async(&mut self.connection).await?)
    }

    async fn work(&mut self) -> Result<u32> {
        match self.work {
            Workload::RenewUnsigned { .. }
            | Workload::RenewTogetherUnsigned { .. }
            | Workload::Verify
            | Workload::Operation => {
                bail!("unsupported workload")
            }
            Workload::Cycle
            | Workload::CycleOfNewLease
            | Workload::Write
            | Workload::HandOff
            | Workload::Failover => {
                while self.acquire(TTL).await?.is_none() {
                    pause().await;
                }
                let mut script = self.release.key(&self.resources[0]);
                let released: u64 = script.arg(&self.owner).invoke_async(&mut self.connection).await?;
                ensure!(released == 1, "a lease ended unexpectedly");
            }
            Workload::Owner => {
                let mut get = redis::cmd("GET");
                let owner: Option<String> =
                    get.arg(&self.resources[0]).query_async(&mut self.connection).await?;
                ensure!(owner.is_some(), "a lease ended unexpectedly");
            }
            Workload::Renew { .. } | Workload::RenewTogether { .. } => {
                let mut script = self.renew.key(&self.resources[self.next]);
                script.arg(&self.owner).arg(milliseconds(LONG_TTL));
                let renewed: u64 = script.invoke_async(&mut self.connection).await?;
                ensure!(renewed == 1, "a lease ended unexpectedly");
                self.next_resource();
            }
        }
        Ok(1)
    }
}

impl Client for Session {
    fn step(&mut self) -> Pending<'_, u32> {
        Box::pin(self.work())
    }
}
