//! Faults in which one host hangs with its connections open, while a guard follows its stream.
use super::{FaultResult, Scenario, disks};
use anyhow::{Context, Result, ensure};
use ringfence_client::fresh_key;
use ringfence_guard::{Attempt, Command, Guard, VerifiedGrant, WriteResponse, sqlite};
use ringfence_protocol::{ErrorCode, LeaseId};
use rusqlite::Connection;
use serde_json::{from_value, json};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The time for which a guard may accept a grant after the cluster has confirmed its revocation.
const MAX_REVOCATION_DELAY: Duration = Duration::from_secs(5);

/// A guard, and a grant that outlasts the fault.
struct Probe {
    guard: Guard,
    database: Arc<Mutex<Connection>>,
    resource: String,
    lease: LeaseId,
    grant: VerifiedGrant,
}

impl Probe {
    async fn follow(scenario: &Scenario, node: u64) -> Result<Self> {
        let (access, database) = (&scenario.stage.access, Arc::new(Mutex::new(sqlite::open(":memory:")?)));
        let guard =
            Guard::connect(access.target(node).await?, "default".parse()?, Arc::clone(&database)).await?;

        let (run, token) = access.create_run().await?;
        let resource = format!("progress/{run}/revoked");
        let request =
            from_value(json!({"write_set": [{"scope": resource, "mode": "exclusive"}], "ttl_ms": 120_000}))?;
        let lease = access.agent(&token)?.api().acquire(&request, None).await?.body;
        let grant = guard.authenticate_cached(&lease.grant.context("the lease has no grant")?)?;

        let probe = Self { guard, database, resource, lease: lease.id, grant };
        ensure!(probe.accepts_write()?, "the guard rejects a new grant");
        Ok(probe)
    }

    fn accepts_write(&self) -> Result<bool> {
        let attempt =
            Attempt::new(self.grant.clone(), fresh_key(), Command::new(&self.resource, "edit", &())?);
        let mut database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        match self.guard.write(sqlite::begin(&mut database)?, &attempt, |_| Ok(WriteResponse::new(204))) {
            Err(error) if error.code() == ErrorCode::StaleFence => Ok(false),
            written => Ok(written.map(|_| true)?),
        }
    }

    /// Revokes the lease once another node leads, and returns how long its grant still passed.
    async fn revoke(&self, scenario: &Scenario, hung: u64) -> Result<Duration> {
        let (access, others) =
            (&scenario.stage.access, scenario.members.iter().copied().filter(|node| *node != hung));
        let leader = access.wait_for_leader(&Vec::from_iter(others)).await?.leader.unwrap_or_default();
        let (path, body) = (
            format!("/v1/leases/{}/revoke", self.lease),
            json!({"reason": "chaos", "fence": self.grant.claims().fence}).to_string(),
        );
        let response = access.send_to_node(leader, &path, Some(body.into())).await?;
        ensure!(response.status().is_success(), "the revocation failed: {:?}", response.body());

        let revoked = Instant::now();
        while self.accepts_write()? {
            ensure!(
                revoked.elapsed() < MAX_REVOCATION_DELAY,
                "a revoked grant passes after {MAX_REVOCATION_DELAY:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(revoked.elapsed())
    }

    async fn check(&self, scenario: &Scenario, hung: u64) {
        scenario.installed(&format!("node {hung}"));
        match self.revoke(scenario, hung).await {
            Ok(delay) => {
                crate::print_progress(&format!("{}: a revoked grant passed for {delay:.1?}", scenario.name));
            }
            Err(error) => scenario
                .unexpected(&format!("during {} (fault {}): {error:#}", scenario.name, scenario.number)),
        }
    }
}

pub(super) async fn frozen_stream(scenario: &mut Scenario) -> FaultResult {
    let leader = scenario.leader().await?;
    let probe = Probe::follow(scenario, leader).await?;
    scenario.testbed.pause(leader, true)?;
    probe.check(scenario, leader).await;
    Ok(())
}

pub(super) async fn hung_disk(scenario: &mut Scenario) -> FaultResult {
    let leader = scenario.leader().await?;
    let mount = disks::mount(scenario, leader)?;
    let probe = Probe::follow(scenario, leader).await?;
    let hang = mount.hang()?;
    probe.check(scenario, leader).await;
    if scenario.stage.access.metric(leader, "ringfence_storage_slow").await != Some(1) {
        scenario.unexpected(&format!("the metrics of node {leader} do not show its hung disk"));
    }

    // The host reboots, so the node does not see its blocked calls fail.
    scenario.testbed.pause(leader, true)?;
    drop(hang);
    Ok(scenario.testbed.kill(leader)?)
}
