//! The end of every run: its last backup must restore, with higher fences, the same keys and a freeze.
use super::Scenario;
use crate::testbed::OPERATOR;
use anyhow::{Context, Result, ensure};
use ringfence_client::{Call, Client, fresh_key};
use ringfence_protocol::{
    OperationState,
    api::{CreateOperation, Operation},
    idempotency::IdempotencyKey,
};
use serde_json::json;
use std::{fs, process::Command};

/// Number of the workload's operations that are requested again.
const RETRIED_OPERATIONS: usize = 25;

async fn succeed(command: Command) -> Result<()> {
    let output = tokio::process::Command::from(command).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Returns the fence of a new lease.
async fn next_fence(run: &Client) -> Result<u64> {
    let scope = format!("final/{}", fresh_key().as_str().to_lowercase());
    let request = json!({"write_set": [{"scope": scope, "mode": "exclusive"}], "ttl_ms": 60_000});
    let lease = run.ask::<serde_json::Value>(Call::post("/v1/leases", &request)).await?.body;
    lease["fence"].as_u64().context("the lease has no fence")
}

impl Scenario {
    /// Destroys the cluster. The history must be complete, because only a failure is added to it.
    pub(crate) async fn restore_last_backup(&mut self) {
        if let Err(error) = self.restore_and_compare().await {
            self.unexpected(&format!("the restore of the last backup failed: {error:#}"));
        }
    }

    async fn new_run(&self) -> Result<Client> {
        self.stage.access.agent(&self.stage.access.create_run().await?.1)
    }

    async fn restore_and_compare(&mut self) -> Result<()> {
        let (node, file) = (self.leader().await?, self.testbed.root_dir().join("last.backup"));
        let before = self.stage.operations().await?;
        let (_, url) =
            self.testbed.urls().into_iter().find(|(id, _)| *id == node).context("the leader has no URL")?;
        let mut backup = self.testbed.ringfence();
        backup.args(["--url", &url, "--token", OPERATOR, "cluster", "backup"]).arg(&file);
        succeed(backup).await?;
        let lost_fence = next_fence(&self.new_run().await?).await?;

        self.members.clone().into_iter().try_for_each(|member| self.testbed.kill(member))?;
        fs::remove_dir_all(self.testbed.node(node)?.data_dir())?;
        let mut restore = self.testbed.ringfence();
        restore
            .args(["cluster", "restore"])
            .arg(&file)
            .arg("--config")
            .arg(self.testbed.node(node)?.config());
        succeed(restore).await?;
        self.testbed.start_node(node)?;
        self.set_members(|members| *members = vec![node]);
        self.stage.access.issue_credential().await?;

        let run = self.new_run().await?;
        let fence = next_fence(&run).await?;
        ensure!(fence > lost_fence, "the fence {fence} followed {lost_fence}");
        let new = Call::post(
            "/v1/operations",
            &json!({"resource": "final/frozen", "action": "pay", "command": {}}),
        );
        let refusal = run.ask::<Operation>(new).await.err();
        let field = refusal.as_ref().and_then(|error| error.problem()?.field.as_deref());
        ensure!(field == Some("freeze"), "the restore's freeze did not stop a new operation: {refusal:?}");

        let after = self.stage.operations().await?;
        for old in &before {
            let is_kept = |new: &Operation| {
                (new.id, &new.key) == (old.id, &old.key)
                    && (!old.state.is_terminal() || new.state == old.state)
            };
            ensure!(after.iter().any(is_kept), "the operation {} was lost or changed", old.id);
        }

        // The retry of a queued operation would claim it, which the freeze rejects.
        let is_retried = |it: &&Operation| it.action.as_str() == "pay" && it.state != OperationState::Queued;
        for old in before.iter().filter(is_retried).take(RETRIED_OPERATIONS) {
            let bill = &old.resource;
            let request: CreateOperation = serde_json::from_value(
                json!({"resource": bill, "action": "pay", "command": {"bill": bill}, "business_key": bill}),
            )?;
            let retried =
                run.api().create_operation(&request, IdempotencyKey::from_text(&old.key)?).await?.body;
            ensure!(retried.id == old.id, "the key of {} created {}", old.id, retried.id);
        }
        Ok(())
    }
}
