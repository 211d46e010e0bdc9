//! Faults that leave a majority with working links, so that the cluster must serve while they last.
use super::{FaultError, FaultResult, Scenario};
use crate::testbed::{LinkQuality, NetworkConditions};
use anyhow::{Context, Result, anyhow};
use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};
use ringfence_client::{Client, HeldLease, Hold, KeepAlive};
use ringfence_protocol::api::RenewLease;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The worst link that still counts as working.
const MAX_DELAY_MS: u64 = 150;
const MAX_LOSS_PER_MILLE: u32 = 10;
const MIN_BYTES_PER_SECOND: u32 = 125_000;

const RECOVERY: Duration = Duration::from_secs(5);
/// The deadline of a request that starts after the recovery. It is half the clients' default.
const DEADLINE: Duration = Duration::from_secs(5);
/// With one second between them, the probes outlast the default TTL.
const PROBES: u32 = 5;

/// A client that knows all nodes, with two leases at the default TTL.
struct Probe {
    client: Client,
    /// The subject of the probing requests.
    probed: HeldLease,
    /// Only the client's own renewals keep this lease.
    kept: HeldLease,
}

impl Probe {
    /// Also suspends the workloads for every second fault, because steady writes can hide an outage.
    async fn start(scenario: &Scenario) -> Result<Self> {
        let (run, token) = scenario.stage.access.create_run().await?;
        let client = scenario.stage.access.agent(&token)?;
        let hold = async |name: &str| {
            let entry = serde_json::json!({"scope": format!("progress/{run}/{name}"), "mode": "exclusive"});
            let request = serde_json::from_value(serde_json::json!({"write_set": [entry]}))?;
            anyhow::Ok(client.hold(Hold::of(request, KeepAlive::default())?).await?)
        };
        let (probed, kept) = (hold("probed").await?, hold("kept").await?);
        scenario.stage.is_suspended.send_replace(scenario.number.is_multiple_of(2));
        sleep(Duration::from_secs(1)).await;
        Ok(Self { client, probed, kept })
    }

    /// Fails if the cluster does not serve. The fault must begin with this call and outlast it.
    async fn check(&self) -> Result<()> {
        let (lease, renewal) = (self.probed.view().id(), RenewLease::new(None));
        let api = self.client.api();
        sleep(RECOVERY).await;
        for _ in 0..PROBES {
            let write = timeout(DEADLINE, api.renew(lease, &renewal));
            let (written, read) = tokio::join!(write, timeout(DEADLINE, api.lease(lease)));
            written.context("a write timed out")?.context("a write failed")?;
            read.context("a read timed out")?.context("a read failed")?;
            sleep(Duration::from_secs(1)).await;
        }
        self.kept.view().lost().map_or(Ok(()), |lost| Err(anyhow!("a holder lost its lease: {lost}")))
    }
}

fn report(scenario: &Scenario, checked: Result<()>) {
    if let Err(error) = checked {
        scenario.unexpected(&format!(
            "no progress during {} (fault {}): {error:#}",
            scenario.name, scenario.number
        ));
    }
}

/// Draws working links within `majority`, and a fault for every other direction.
fn draw_links(members: &[u64], majority: &[u64], random: &mut SmallRng) -> NetworkConditions {
    // If each direction always had its own kind of fault, the worst kind would hide the others.
    let common_kind = random.random_ratio(2, 3).then(|| random.random_range(0..5));
    let mut conditions = NetworkConditions::uniform(members, LinkQuality::default());
    for (&(from, to), link) in &mut conditions.links {
        *link = LinkQuality {
            delay_ms: random.random_range(0..=MAX_DELAY_MS),
            loss_per_mille: random.random_range(0..=MAX_LOSS_PER_MILLE),
            bytes_per_second: Some(MIN_BYTES_PER_SECOND << random.random_range(0..8)),
        };
        if majority.contains(&from) && majority.contains(&to) {
            continue;
        }
        match common_kind.unwrap_or_else(|| random.random_range(0..6)) {
            0 => link.delay_ms = random.random_range(MAX_DELAY_MS..1500),
            1 => link.loss_per_mille = random.random_range(MAX_LOSS_PER_MILLE..500),
            2 => link.bytes_per_second = Some(500 << random.random_range(0..6)),
            3 if random.random() => conditions.cut.extend([(from, to)]),
            4 if majority.contains(&from) => conditions.cut.extend([(from, to)]),
            _ => {}
        }
    }
    conditions
}

pub(super) async fn random_links(scenario: &mut Scenario) -> FaultResult {
    if scenario.testbed.can_lose_packets() {
        return Err(FaultError::Skipped("random links require a testbed with relays".to_owned()));
    }
    let probe = Probe::start(scenario).await?;
    let (leader, mut majority) = (scenario.leader().await?, scenario.members.clone());
    majority.shuffle(&mut scenario.random);
    if scenario.random.random_ratio(3, 4) {
        majority.retain(|node| *node != leader);
    }
    majority.truncate(scenario.majority());

    let conditions = draw_links(&scenario.members, &majority, &mut scenario.random);
    scenario.set_network(&conditions)?;
    scenario.installed(&format!("leader {leader}, majority {majority:?}, {conditions:?}"));
    report(scenario, probe.check().await);
    Ok(())
}

/// The pauses are shorter than an election timeout, so that heartbeats can still arrive in time.
pub(super) async fn starved_leader(scenario: &mut Scenario) -> FaultResult {
    let probe = Probe::start(scenario).await?;
    let leader = scenario.leader().await?;
    let pause = Duration::from_millis(scenario.random.random_range(80..400));
    scenario.installed(&format!("node {leader} paused for {pause:?} at a time"));
    let starve = async {
        loop {
            for (is_paused, time) in [(true, pause), (false, Duration::from_millis(1))] {
                scenario.testbed.pause(leader, is_paused)?;
                sleep(time).await;
            }
        }
    };
    let checked = tokio::select! {
        failed = starve => return failed,
        checked = probe.check() => checked,
    };
    report(scenario, checked);
    Ok(())
}
