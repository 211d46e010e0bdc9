//! Benchmark driver for a three-node ringfence cluster, using `ringfence-client`.
use super::{
    LONG_TTL, System, TTL, Workload,
    cluster::{Cluster, agreed_leader},
};
use crate::{
    delay::delayed,
    load::{Client, Pending},
    mass_expiry::MassExpiryClient,
    server::{Server, free_port, version},
    stages::StageMetrics,
};
use anyhow::{Context, Result, bail, ensure};
use ringfence_client::{Call, Client as Api, Hold, KeepAlive, fresh_key};
use ringfence_protocol::{
    LeaseId, ResourceId,
    api::{
        AcquireLease, CompleteOperation, CreateOperation, EARLY_GRANT, Lease, RenewLease, RenewLeases,
        Renewal, Verify,
    },
};
use serde_json::{from_value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

const OPERATOR: &str = "operator-token-of-a-bench";
/// Number of samples of the plan request.
const PLANS: usize = 5;
/// Maximum time a client waits in the queue.
const WAIT: Duration = Duration::from_secs(15);

/// Above 10 s, a lease from the queue must be collected.
const HANDOFF_TTL: Duration = Duration::from_secs(60);

/// Report name of [`Variant::Standard`].
pub(crate) const RINGFENCE: &str = "ringfence";

/// The build and the client connection mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    /// One HTTP connection per client.
    Standard,
    /// One multiplexed connection for all clients.
    Multiplexed,
    /// Like `Standard`, with the binary of `--against`.
    OtherBuild,
}

#[derive(Debug)]
pub(super) struct Ringfence {
    version: String,
    variant: Variant,
    cluster: Cluster,
    orchestrator: Api,
    /// The token that verifies grants.
    target: String,
    /// Snapshot directory of each node.
    snapshots: Vec<PathBuf>,
    /// The multiplexed client shared by all agents.
    shared: Api,
}

impl Ringfence {
    pub(super) async fn start(
        program: &Path,
        directory: &Path,
        variant: Variant,
        delay: Duration,
    ) -> Result<Self> {
        let directory = directory.join(format!("ringfence-{variant:?}"));
        fs::create_dir(&directory)?;
        for (group, file) in [("cluster", "signing.pem"), ("audit", "audit.key")] {
            let made = Command::new(program).args([group, "keygen"]).arg(directory.join(file)).output()?;
            ensure!(
                made.status.success(),
                "failed to generate {file}: {}",
                String::from_utf8_lossy(&made.stderr)
            );
        }
        fs::write(directory.join("operator.token"), OPERATOR)?;

        let ports = (1..=3).map(|_| Ok((free_port()?, free_port()?))).collect::<Result<Vec<_>>>()?;
        let advertised = ports.iter().map(|(_, peer)| delayed(*peer, delay)).collect::<Result<Vec<_>>>()?;
        let initial: Vec<_> =
            (1..).zip(&advertised).map(|(id, port)| format!("\"{id}=127.0.0.1:{port}\"")).collect();
        let mut servers = Vec::new();
        for (id, ((api, peer), advertised)) in (1..).zip(ports.iter().zip(advertised)) {
            let config = configure(&directory, id, [*api, *peer, advertised], &initial.join(", "))?;
            let mut command = Command::new(program);
            command.arg("serve").arg("--config").arg(config);
            if id == 1 {
                command.arg("--bootstrap");
            }
            servers.push(Server::start(command, directory.join(format!("node-{id}.log")))?);
        }
        let urls: Vec<_> = ports.iter().map(|(api, _)| format!("http://127.0.0.1:{api}")).collect();
        let cluster = Cluster::settle(servers, urls, |urls| Box::pin(leader(urls))).await?;
        let operator = Api::new(cluster.addresses(), OPERATOR)?;
        let orchestrator = operator.with_token(&create_token(&operator, "orchestrator").await?)?;
        let target = create_token(&operator, "target").await?;
        let shared = Api::builder().nodes(cluster.addresses()).multiplexed().build()?;
        let snapshots = (1..=3).map(|id| directory.join(format!("node-{id}/snapshots"))).collect();
        let version = version(program, "--version")?;
        Ok(Self { version, variant, cluster, orchestrator, target, snapshots, shared })
    }

    /// Returns a client for a node, counting from the leader.
    fn api(&self, token: &str, node: usize) -> Result<Api> {
        Ok(match self.variant {
            Variant::Standard | Variant::OtherBuild => Api::new(self.cluster.addresses_from(node), token)?,
            Variant::Multiplexed => self.shared.with_token(token)?,
        })
    }

    /// Creates a run and returns a client with its credential.
    async fn agent(&self, node: usize) -> Result<Api> {
        let run =
            self.orchestrator.api().create_run(&from_value(json!({"name": "bench"}))?, None).await?.body;
        self.api(&run.token.context("the run creation response has no credential")?, node)
    }

    async fn client(&self, work: Workload, resources: Vec<String>, node: usize) -> Result<Box<dyn Client>> {
        let mut api = self.agent(node).await?;
        let job = match work {
            Workload::Cycle | Workload::Failover => Job::Cycle(lease_request(&resources[0], TTL, None)?),
            Workload::Write => Job::Write(lease_request(&resources[0], TTL, None)?, None),
            Workload::HandOff => {
                let request = lease_request(&resources[0], HANDOFF_TTL, Some(WAIT))?;
                if self.variant == Variant::Multiplexed {
                    Job::Hold(Hold::of(request, KeepAlive::default())?)
                } else {
                    Job::Cycle(request)
                }
            }
            Workload::Owner => {
                api.api().acquire(&lease_request(&resources[0], LONG_TTL, None)?, None).await?;
                Job::Owner(resources[0].parse()?)
            }
            Workload::Renew { .. } | Workload::RenewUnsigned { .. } => {
                let mut body = RenewLease::new(None);
                body.grant = matches!(work, Workload::Renew { .. });
                Job::Renew { leases: acquire_all(&api, &resources).await?, next: 0, body }
            }
            Workload::Verify => {
                let grant =
                    api.api().acquire(&lease_request(&resources[0], LONG_TTL, None)?, None).await?.body.grant;
                api = self.api(&self.target, node)?;
                Job::Verify(from_value(json!({"grant": grant, "resource": resources[0], "action": "write"}))?)
            }
            Workload::Operation => {
                let lease = acquire_all(&api, &resources).await?[0];
                let claim = json!({"resource": resources[0], "action": "write", "command": {"title": "bench"}, "lease": lease});
                let result = json!({"state": "succeeded", "result": {"status": 201, "reference": "item-1"}});
                Job::Operation { lease, claim: Box::new(from_value(claim)?), result: from_value(result)? }
            }
            Workload::RenewTogether { .. } | Workload::RenewTogetherUnsigned { .. } => {
                let grants = matches!(work, Workload::RenewTogether { .. });
                let leases = acquire_all(&api, &resources).await?;
                let leases = leases.into_iter().map(|lease| Renewal { lease, progress: None }).collect();
                Job::RenewTogether(RenewLeases { leases, grants })
            }
            Workload::CycleOfNewLease => {
                bail!("this workload does not apply to ringfence, which creates a new lease in every cycle")
            }
        };
        Ok(Box::new(Agent { api, job }))
    }
}

async fn create_token(operator: &Api, role: &str) -> Result<String> {
    let token = from_value(json!({"name": "bench", "role": role, "tenant": "default"}))?;
    operator
        .api()
        .create_token(&token, None)
        .await?
        .body
        .secret
        .context("the token creation response has no secret")
}

fn configure(directory: &Path, id: u32, [api, peer, advertised]: [u16; 3], initial: &str) -> Result<PathBuf> {
    let config = directory.join(format!("node-{id}.toml"));
    let text = format!(
        "node = {{ id = {id}, data_dir = \"{}\" }}\napi.listen = \"127.0.0.1:{api}\"\n\
         peer = {{ listen = \"127.0.0.1:{peer}\", advertise = \"127.0.0.1:{advertised}\" }}\n\
         cluster.initial = [{initial}]\nauth.operator_token_file = \"operator.token\"\n\
         signing.key_files = [\"signing.pem\"]\naudit.key_file = \"audit.key\"\n",
        directory.join(format!("node-{id}")).display()
    );
    fs::write(&config, text)?;
    Ok(config)
}

async fn leader(urls: &[String]) -> Result<usize> {
    let mut named = Vec::new();
    for url in urls {
        let seen = Api::new([url], OPERATOR)?.cluster().await?.body;
        let leader = seen.leader.and_then(|leader| usize::try_from(leader).ok()?.checked_sub(1));
        named.push(leader.context("the cluster has no leader")?);
    }
    agreed_leader(&named)
}

async fn acquire_all(api: &Api, resources: &[String]) -> Result<Vec<LeaseId>> {
    let mut leases = Vec::new();
    for resource in resources {
        leases.push(api.api().acquire(&lease_request(resource, LONG_TTL, None)?, None).await?.body.id);
    }
    Ok(leases)
}

fn lease_request(resource: &str, ttl: Duration, wait: Option<Duration>) -> Result<AcquireLease> {
    let entry = json!({"scope": resource, "mode": "exclusive", "actions": ["write"]});
    let wait_ms = wait.map(|wait| wait.as_millis());
    Ok(from_value(json!({"write_set": [entry], "ttl_ms": ttl.as_millis(), "wait_ms": wait_ms}))?)
}

impl System for Ringfence {
    fn name(&self) -> &'static str {
        match self.variant {
            Variant::Standard => RINGFENCE,
            Variant::Multiplexed => "ringfence, one connection",
            Variant::OtherBuild => "ringfence, other build",
        }
    }

    fn about(&self) -> String {
        let connected = match self.variant {
            Variant::Standard | Variant::OtherBuild => "",
            Variant::Multiplexed => "; all clients share one connection of `ClientBuilder::multiplexed`",
        };
        format!(
            "{}; 3 nodes, default settings, every change synced to disk by a majority{connected}",
            self.version
        )
    }

    fn describe_workload(&self, work: Workload) -> Option<&'static str> {
        if self.variant == Variant::Multiplexed {
            if work == Workload::HandOff {
                return Some("`Client::hold`, which waits with batch polls");
            }
            let waits_for_release = matches!(work, Workload::Failover | Workload::CycleOfNewLease);
            return (!waits_for_release).then_some("the same requests as ringfence");
        }
        match work {
            Workload::Cycle | Workload::Write => {
                Some("`POST /v1/leases`, which returns a signed grant, then `DELETE /v1/leases/…`")
            }
            Workload::HandOff => {
                Some("as for lease cycles, with `wait_ms` and `Prefer: early-grant`, in FIFO order")
            }
            Workload::Owner => Some("`GET /v1/resources/…`, linearizable"),
            Workload::Renew { .. } => Some("`POST /v1/leases/…/renew`: replicated, with a new grant"),
            Workload::RenewUnsigned { .. } => {
                Some("`POST /v1/leases/…/renew` with `\"grant\": false`: replicated")
            }
            Workload::Verify => Some("`POST /v1/verify`, linearizable"),
            Workload::Operation => Some("`POST /v1/operations`, `…/start` and `…/complete`, each replicated"),
            Workload::RenewTogether { .. } => Some(
                "one `POST /v1/leases/renew`, as the SDKs send it: replicated, with a new grant for each lease",
            ),
            Workload::RenewTogetherUnsigned { .. } => {
                Some("`POST /v1/leases/renew` without grants: replicated")
            }
            Workload::Failover => {
                Some("the client retries on the other nodes with the same `Idempotency-Key`")
            }
            Workload::CycleOfNewLease => None,
        }
    }

    fn servers(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn can_spread(&self) -> bool {
        self.variant != Variant::Multiplexed
    }

    fn cluster(&mut self) -> Option<&mut Cluster> {
        (self.variant != Variant::Multiplexed).then_some(&mut self.cluster)
    }

    fn connect(&self, work: Workload, resources: Vec<String>, node: usize) -> Pending<'_, Box<dyn Client>> {
        Box::pin(self.client(work, resources, node))
    }

    fn mass_expiry_client(&self, resources: Vec<String>) -> Option<Pending<'_, Box<dyn MassExpiryClient>>> {
        Some(Box::pin(async {
            let api = self.agent(0).await?;
            Ok(Box::new(Holder { api, resources }) as Box<dyn MassExpiryClient>)
        }))
    }

    fn stage_metrics(&self) -> Pending<'_, Option<StageMetrics>> {
        Box::pin(async {
            if self.variant != Variant::Standard {
                return Ok(None);
            }
            // These are the leader's metrics, because the client tries the leader first.
            let metrics = self.orchestrator.send(Call::get("/metrics")).await?.body;
            Ok(Some(StageMetrics::read(str::from_utf8(&metrics)?)))
        })
    }

    fn term(&self) -> Pending<'_, Option<u64>> {
        Box::pin(async { Ok(Some(self.orchestrator.cluster().await?.body.term)) })
    }

    fn writes_snapshot(&self) -> bool {
        let unfinished = |file: fs::DirEntry| file.path().extension().is_some_and(|kind| kind == "tmp");
        self.snapshots.iter().flat_map(fs::read_dir).flatten().flatten().any(unfinished)
    }

    fn plan(&self, jobs: usize) -> Pending<'_, Option<Duration>> {
        Box::pin(async move {
            let job = |job: usize| {
                let entry =
                    |entry: usize| json!({"scope": format!("plans/{job}/{entry}"), "mode": "exclusive"});
                json!({"name": format!("job-{job}"), "write_set": (0..10).map(entry).collect::<Vec<_>>()})
            };
            let plan = from_value(json!({"jobs": (0..jobs).map(job).collect::<Vec<_>>()}))?;
            let mut took = Vec::new();
            for _ in 0..PLANS {
                let started = Instant::now();
                let planned = self.orchestrator.plan(&plan).await?.body;
                took.push(started.elapsed());
                ensure!(planned.waves.len() == 1, "non-overlapping jobs were not planned in a single wave");
            }
            took.sort();
            Ok(Some(took[PLANS / 2]))
        })
    }

    fn stop(self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(self.cluster.stop())
    }
}

/// A run that acquires leases and never releases them.
struct Holder {
    api: Api,
    resources: Vec<String>,
}

impl MassExpiryClient for Holder {
    fn acquire_next(&mut self, ttl: Duration) -> Pending<'_, ()> {
        Box::pin(async move {
            let resource = self.resources.pop().context("no unused resource remains")?;
            self.api.api().acquire(&lease_request(&resource, ttl, None)?, None).await?;
            Ok(())
        })
    }

    fn all_expired(&mut self) -> Pending<'_, bool> {
        Box::pin(async {
            // Read the gauge: scanning the ended leases for held ones would take longer than the delay being
            // measured.
            let metrics = self.api.send(Call::get("/metrics")).await?.body;
            let metrics = str::from_utf8(&metrics)?;
            let live = metrics.lines().find_map(|line| line.strip_prefix("ringfence_leases "));
            Ok(live.context("metric ringfence_leases is missing")? == "0")
        })
    }
}

/// An agent run with its own credential.
struct Agent {
    api: Api,
    job: Job,
}

enum Job {
    Cycle(AcquireLease),
    Hold(Hold),
    Write(AcquireLease, Option<LeaseId>),
    Owner(ResourceId),
    Renew { leases: Vec<LeaseId>, next: usize, body: RenewLease },
    RenewTogether(RenewLeases),
    Verify(Verify),
    Operation { lease: LeaseId, claim: Box<CreateOperation>, result: CompleteOperation },
}

impl Agent {
    async fn work(&mut self) -> Result<u32> {
        match &mut self.job {
            Job::Cycle(spec) => {
                // A hand-off is one blocking request, as in the other systems. `Api::acquire` would poll and renew.
                let wait = Duration::from_millis(spec.wait_ms.unwrap_or(0));
                let call = Call::idempotent_post("/v1/leases", &*spec).key(fresh_key()).waiting(wait);
                let call = if wait.is_zero() { call } else { call.prefer(EARLY_GRANT) };
                let lease = self.api.ask::<Lease>(call).await?.body;
                self.api.api().release(lease.id).await?;
            }
            Job::Hold(hold) => drop(self.api.hold(hold.clone()).await?.release().await?),
            Job::Write(spec, held) => match held.take() {
                Some(lease) => drop(self.api.api().release(lease).await?),
                None => *held = Some(self.api.api().acquire(spec, None).await?.body.id),
            },
            Job::Owner(resource) => {
                let found = self.api.resource(resource).await?.body;
                ensure!(!found.holders.is_empty(), "a lease ended unexpectedly");
            }
            Job::Renew { leases, next, body } => {
                self.api.api().renew(leases[*next], body).await?;
                *next = (*next + 1) % leases.len();
            }
            Job::Verify(request) => drop(self.api.api().verify(request).await?),
            Job::Operation { lease, claim, result } => {
                let operation = self.api.api().create_operation(claim, fresh_key()).await?.body.id;
                self.api.api().start_operation(operation, Some(*lease), None).await?;
                self.api.api().complete_operation(operation, result).await?;
            }
            Job::RenewTogether(leases) => {
                let results = self.api.renew_many(leases).await?.body.results;
                ensure!(
                    results.len() == leases.leases.len(),
                    "the batch renewal did not return one result per lease"
                );
                for result in &results {
                    ensure!(result.expires_in_ms.is_some(), "a lease ended unexpectedly");
                    ensure!(result.grant.is_some() || !leases.grants, "a renewed lease has no grant");
                }
                return Ok(u32::try_from(results.len())?);
            }
        }
        Ok(1)
    }
}

impl Client for Agent {
    fn step(&mut self) -> Pending<'_, u32> {
        Box::pin(self.work())
    }
}
