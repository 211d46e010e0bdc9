"""Work that needs a person fires an alert, which stays until the person has acted."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import ringfence

from approvals.rules.tenant import GATED, RELEASE, Run, Tenant
from approvals.webhooks.receiver import Receiver
from harness import wait_until
from jobs.workers.plain_worker import Worker, assign, end, expire_half_done

from .testbed import repeating

pytestmark = pytest.mark.long


def test_run_once_command_is_killed(scenario):
    with scenario(1) as site:
        alerts = site.start()
        command = ["exec", "--scope=release/prod=deploy", "--once=deploy-1", "--", "sh", "-c", "kill -9 $$"]
        result = site.cluster.cli(*command, token=site.tenant.orchestrator.token, check=False)
        assert site.tenant.auditor.items("/v1/operations", state="unknown"), result.stderr
        alerts.pass_minutes(12)
        alerts.fires("RingfenceOperationsUnknown")
        site.resolve_unknown()


def test_job_expires_half_done(scenario):
    with scenario(1) as site:
        alerts = site.start()
        Worker(site.tenant, assign(site.tenant, "ship-6")).release("pause")
        alerts.is_quiet()
        expire_half_done(site.tenant, "ship-7")
        alerts.fires("RingfenceJobsStuck")
        assign(site.tenant, "ship-7")


@pytest.mark.timeout(900)
def test_queue_loses_an_approved_job(scenario):
    with scenario(1) as site:
        [node] = site.cluster.start().nodes
        tenant = Tenant(site.cluster)
        tenant.set_rules(GATED)
        job = assign(tenant, "ship-7", RELEASE)
        worker = Worker(tenant, job)
        operation = worker.request_approval("deploy", RELEASE)
        worker.release("pause", approvals=[operation["approval"]])
        tenant.approve(operation)

        # The age is in real seconds, which would only lengthen the recording.
        wait_until("the job is old", lambda: node.metric("ringfence_job_ready_oldest_seconds") > 215, 300)
        site.start(speed=10, active=["RingfenceJobsReady"]).fires("RingfenceJobsReady")
        Worker(tenant, tenant.orchestrator.call("POST", f"/v1/assignments/{job}/continue", {})["id"]).release(
            "finish"
        )


@pytest.mark.timeout(900)
def test_job_without_a_worker_blocks_another(scenario):
    with scenario(1) as site, ThreadPoolExecutor(1) as pool:
        [node] = site.cluster.start().nodes
        tenant = Tenant(site.cluster)
        blocker = assign(tenant, "ship-6", RELEASE)
        client = ringfence.Client(site.cluster.urls, tenant.orchestrator.token)
        waiting = pool.submit(client.assign_job, "ship-7", RELEASE, wait=600)

        # The age is in real seconds, which would only lengthen the recording.
        wait_until("the wait is long", lambda: node.metric("ringfence_lease_wait_oldest_seconds") > 215, 300)
        site.start(speed=10, active=["RingfenceLongWait"]).fires("RingfenceLongWait")
        end(tenant, blocker, "no worker")
        waiting.result()
        client.close()


def test_approval_is_overlooked(scenario):
    with scenario(1) as site:
        alerts = site.start()
        run = Run(site.tenant).acquire()
        site.tenant.set_rules(GATED)
        run.claim()
        alerts.is_quiet()
        site.tenant.set_rules(GATED | {"approve_within_ms": 290_000})
        urgent = run.claim()
        alerts.fires("RingfenceApprovalExpiring")
        site.tenant.approve(urgent)


def test_webhook_receiver_is_down(scenario, tmp_path):
    with closing(Receiver("pager", tmp_path)) as receiver, scenario(1) as site:
        site.cluster.nodes[0].config["webhooks"] = [receiver.config()]
        alerts = site.start()
        site.tenant.set_rules(GATED)
        Run(site.tenant).acquire().claim()
        alerts.fires("RingfenceWebhookFailing")
        receiver.start()


def test_holders_abandon_their_leases(scenario):
    def abandon():
        run.acquire(f"abandoned/{uuid.uuid4()}", ttl_ms=1000)

    with scenario(1) as site:
        alerts = site.start(speed=15)
        run = Run(site.tenant).api
        with repeating(abandon, 0.04), repeating(abandon, 0.04):
            alerts.fires("RingfenceLeasesExpiring")


@pytest.mark.timeout(1800)
def test_client_leaks_operations(scenario):
    with scenario(1) as site:
        # Filling takes minutes, which would only lengthen the recording.
        [node] = site.cluster.start().nodes
        tenant = Tenant(site.cluster)
        run, operations = Run(tenant).acquire(ttl_ms=3_600_000), []
        while node.metric('ringfence_table_usage_ratio{table="operation_bytes"}') <= 0.5:
            operations += [run.claim(command={"data": "x" * 250_000}) for _ in range(10)]
        alerts = site.start(speed=10, active=["RingfenceTableFilling"])
        alerts.pass_minutes(5)
        alerts.fires("RingfenceTableFilling")
        for operation in operations[:100]:
            tenant.cancel(operation)
