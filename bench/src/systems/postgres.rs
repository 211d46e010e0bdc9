//! Benchmark driver for one PostgreSQL server, using a typical lease table with fencing tokens from a
//! sequence.
use super::{LONG_TTL, System, TTL, Workload, pause, stop_all};
use crate::{
    load::{Client, Pending},
    server::{Server, free_port, version},
};
use anyhow::{Context, Result, bail, ensure};
use ringfence_testkit::postgres::{programs, unprivileged};
use std::{fs, path::Path, time::Duration};
use tokio::task::JoinSet;
use tokio_postgres::{Client as Connection, NoTls, Statement};

const SCHEMA: &str = "
    CREATE SEQUENCE fences;
    CREATE TABLE leases (resource text PRIMARY KEY, owner text NOT NULL, fence bigint NOT NULL, expires timestamptz NOT NULL)";
const ACQUIRE: &str = "
    INSERT INTO leases VALUES ($1, 'owner', nextval('fences'), now() + $2 * interval '1 ms')
    ON CONFLICT (resource) DO UPDATE SET owner = excluded.owner, fence = excluded.fence, expires = excluded.expires
    WHERE leases.expires < now() RETURNING fence";
/// Acquire statement for polling clients. Checks for a holder first, because a conflict locks the row and
/// writes to the WAL.
const TRY_ACQUIRE: &str = "
    INSERT INTO leases SELECT $1, 'owner', nextval('fences'), now() + $2 * interval '1 ms'
    WHERE NOT EXISTS (SELECT FROM leases WHERE resource = $1 AND expires >= now())
    ON CONFLICT (resource) DO UPDATE SET owner = excluded.owner, fence = excluded.fence, expires = excluded.expires
    WHERE leases.expires < now() RETURNING fence";
const RELEASE: &str = "DELETE FROM leases WHERE resource = $1 AND fence = $2";
const OWNER: &str = "SELECT owner, fence FROM leases WHERE resource = $1 AND expires >= now()";
const RENEW: &str =
    "UPDATE leases SET expires = now() + $2 * interval '1 ms' WHERE resource = ANY ($1) AND expires >= now()";
#[derive(Debug)]
pub(super) struct Postgres {
    version: String,
    server: Server,
    port: u16,
}

impl Postgres {
    pub(super) async fn start(directory: &Path) -> Result<Self> {
        let directory = directory.join("postgresql");
        fs::create_dir(&directory)?;
        let programs = programs().context("PostgreSQL is missing: run bench/peers")?;
        let output = unprivileged(&programs.join("initdb"), &directory)
            .args(["--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "--pgdata"])
            .arg(directory.join("data"))
            .output()?;
        ensure!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
        let port = free_port()?;
        let mut command = unprivileged(&programs.join("postgres"), &directory);
        command.arg("-D").arg(directory.join("data")).arg("-k").arg(&directory);
        command.args([
            "-c",
            "listen_addresses=127.0.0.1",
            "-c",
            "max_connections=300",
            "-p",
            &port.to_string(),
        ]);
        let mut server = Server::start(command, directory.join("log"))?;
        let connection = server.wait_until(|| connect(port)).await?;
        connection.client.batch_execute(SCHEMA).await?;
        Ok(Self { version: version(&programs.join("postgres"), "--version")?, server, port })
    }

    async fn client(&self, work: Workload, resources: Vec<String>) -> Result<Box<dyn Client>> {
        let connection = connect(self.port).await?;
        let acquire =
            connection.client.prepare(if work == Workload::HandOff { TRY_ACQUIRE } else { ACQUIRE }).await?;
        let mut session = Session {
            acquire,
            release: connection.client.prepare(RELEASE).await?,
            again: connection.client.prepare(if work == Workload::Owner { OWNER } else { RENEW }).await?,
            connection,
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

/// A connection and the task that drives it.
struct Connected {
    client: Connection,
    _task: JoinSet<()>,
}

async fn connect(port: u16) -> Result<Connected> {
    let (client, connection) =
        tokio_postgres::connect(&format!("host=127.0.0.1 port={port} user=postgres"), NoTls).await?;
    let mut task = JoinSet::new();
    // Connection errors surface through the client.
    task.spawn(async { connection.await.unwrap_or_default() });
    Ok(Connected { client, _task: task })
}

impl System for Postgres {
    fn name(&self) -> &'static str {
        "PostgreSQL"
    }

    fn about(&self) -> String {
        format!(
            "{}; 1 server, default settings except `max_connections = 300`, every change synced to disk",
            self.version
        )
    }

    fn describe_workload(&self, work: Workload) -> Option<&'static str> {
        match work {
            Workload::Cycle => {
                Some("`INSERT … ON CONFLICT … WHERE expired RETURNING fence`, `DELETE`; prepared")
            }
            Workload::HandOff => Some("as for lease cycles, polling every 5 ms, in no guaranteed order"),
            Workload::Owner => Some("`SELECT`"),
            Workload::Renew { .. } => Some("`UPDATE` of one row"),
            Workload::RenewTogether { .. } => Some("`UPDATE` of many rows"),
            Workload::CycleOfNewLease
            | Workload::Write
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
    connection: Connected,
    acquire: Statement,
    release: Statement,
    /// The owner read or renewal statement, for workloads that keep their leases.
    again: Statement,
    resources: Vec<String>,
    next: usize,
    work: Workload,
}

#[expect(clippy::cast_precision_loss, reason = "TTLs are at most a few minutes")]
fn milliseconds(ttl: Duration) -> f64 {
    ttl.as_millis() as f64
}

impl Session {
    /// Advances to the next resource, wrapping around.
    fn next_resource(&mut self) {
        self.next = (self.next + 1) % self.resources.len();
    }

    /// Acquires the current resource and returns its fence, or `None` if it is already held.
    async fn acquire(&self, ttl: Duration) -> Result<Option<i64>> {
        let (resource, ttl) = (&self.resources[self.next], milliseconds(ttl));
        let row = self.connection.client.query_opt(&self.acquire, &[resource, &ttl]).await?;
        Ok(row.map(|row| row.get(0)))
    }

    async fn work(&mut self) -> Result<u32> {
        let client = &self.connection.client;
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
                let fence = loop {
                    match self.acquire(TTL).await? {
                        Some(fence) => break fence,
                        None => pause().await,
                    }
                };
                let released = client.execute(&self.release, &[&self.resources[0], &fence]).await?;
                ensure!(released == 1, "a lease ended unexpectedly");
            }
            Workload::Owner => drop(client.query_one(&self.again, &[&self.resources[0]]).await?),
            Workload::Renew { .. } => {
                let one = &self.resources[self.next..=self.next];
                let renewed = client.execute(&self.again, &[&one, &milliseconds(LONG_TTL)]).await?;
                ensure!(renewed == 1, "a lease ended unexpectedly");
                self.next_resource();
            }
            Workload::RenewTogether { .. } => {
                let renewed =
                    client.execute(&self.again, &[&self.resources, &milliseconds(LONG_TTL)]).await?;
                ensure!(renewed == self.resources.len() as u64, "a lease ended unexpectedly");
                return Ok(u32::try_from(renewed)?);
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
