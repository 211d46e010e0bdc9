# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: RingfenceNotScraped fires once the job has no targets
    interval: 1m
    input_series:
      - series: up{job="ringfence",instance="a"}
        values: 0x2 stale
    alert_rule_test:
      - {alertname: RingfenceNotScraped, eval_time: 2m, exp_alerts: []}
      - alertname: RingfenceNotScraped
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence}
            exp_annotations:
              summary: The job "ringfence" lacks the targets of some or all nodes, so their alerts cannot fire.
              runbook_url: docs/operating/runbook.md#ringfencenotscraped

  - name: RingfenceNodeDown fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: up{job="ringfence",instance="a"}
        values: 1x1 0x40
      - series: up{job="ringfence",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceNodeDown, eval_time: 2m, exp_alerts: []}
      - alertname: RingfenceNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a is down or unreachable.
              runbook_url: docs/operating/runbook.md#ringfencenodedown

  - name: RingfenceQuorumLost needs two of three nodes of one cluster
    interval: 1m
    input_series:
      - series: up{job="ringfence",instance="a",cluster="x"}
        values: 0x9
      - series: up{job="ringfence",instance="b",cluster="x"}
        values: 1x4 0x4
      - series: up{job="ringfence",instance="c",cluster="x"}
        values: 1x9
      - series: up{job="ringfence",instance="d",cluster="y"}
        values: 1x9
      - series: up{job="ringfence",instance="e",cluster="y"}
        values: 1x9
    alert_rule_test:
      - {alertname: RingfenceQuorumLost, eval_time: 4m, exp_alerts: []}
      - alertname: RingfenceQuorumLost
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: x}
            exp_annotations:
              summary: Half or more of the voters are down or unreachable.
              runbook_url: docs/operating/runbook.md#ringfencequorumlost

  - name: RingfenceNoLeader fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: ringfence_raft_leader_known{job="ringfence",instance="a"}
        values: 1x1 0x40
      - series: ringfence_raft_leader_known{job="ringfence",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceNoLeader, eval_time: 2m, exp_alerts: []}
      - alertname: RingfenceNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a has no leader and cannot serve requests.
              runbook_url: docs/operating/runbook.md#ringfencenoleader

  - name: RingfenceMultipleLeaders ignores the leader of another cluster
    interval: 1m
    input_series:
      - series: ringfence_raft_leader{job="ringfence",instance="a",cluster="x"}
        values: 1x9
      - series: ringfence_raft_leader{job="ringfence",instance="b",cluster="x"}
        values: 0x4 1x4
      - series: ringfence_raft_leader{job="ringfence",instance="c",cluster="y"}
        values: 1x9
    alert_rule_test:
      - {alertname: RingfenceMultipleLeaders, eval_time: 4m, exp_alerts: []}
      - alertname: RingfenceMultipleLeaders
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: x}
            exp_annotations:
              summary: More than one node reports that it is the leader.
              runbook_url: docs/operating/runbook.md#ringfencemultipleleaders

  - name: RingfenceFrequentElections ignores a single election
    interval: 1m
    input_series:
      - series: ringfence_failovers_total{job="ringfence",instance="a"}
        values: 1+1x20
      - series: ringfence_failovers_total{job="ringfence",instance="b"}
        values: 1x9 2x10
    alert_rule_test:
      - {alertname: RingfenceFrequentElections, eval_time: 3m, exp_alerts: []}
      - alertname: RingfenceFrequentElections
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a saw more than 3 unplanned leader changes in 10 minutes.
              runbook_url: docs/operating/runbook.md#ringfencefrequentelections

  - name: RingfenceNodeBehind ignores a small lag
    interval: 1m
    input_series:
      - series: ringfence_raft_applied_index{job="ringfence",instance="a"}
        values: 0+100x4 400x15
      - series: ringfence_raft_applied_index{job="ringfence",instance="b"}
        values: 20+100x20
      - series: ringfence_raft_applied_index{job="ringfence",instance="c"}
        values: 0+100x20
    alert_rule_test:
      - {alertname: RingfenceNodeBehind, eval_time: 8m, exp_alerts: []}
      - alertname: RingfenceNodeBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a is more than a minute behind the cluster.
              runbook_url: docs/operating/runbook.md#ringfencenodebehind

  - name: RingfenceServerErrors ignores conflicts and probes
    interval: 1m
    input_series:
      - series: ringfence_http_requests_total{job="ringfence",instance="a",route="/v1/leases",status="201"}
        values: 0+90x20
      - series: ringfence_http_requests_total{job="ringfence",instance="a",route="/v1/leases",status="503"}
        values: 0+10x20
      - series: ringfence_http_requests_total{job="ringfence",instance="b",route="/v1/leases",status="409"}
        values: 0+90x20
      - series: ringfence_http_requests_total{job="ringfence",instance="b",route="/readyz",status="503"}
        values: 0+90x20
    alert_rule_test:
      - {alertname: RingfenceServerErrors, eval_time: 3m, exp_alerts: []}
      - alertname: RingfenceServerErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a fails more than 5% of API requests.
              runbook_url: docs/operating/runbook.md#ringfenceservererrors

  - name: RingfenceDiskFilling fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: ringfence_storage_free_bytes{job="ringfence",instance="a"}
        values: 2000000000x1 900000000x40
      - series: ringfence_storage_free_bytes{job="ringfence",instance="b"}
        values: 2000000000x42
    alert_rule_test:
      - {alertname: RingfenceDiskFilling, eval_time: 6m, exp_alerts: []}
      - alertname: RingfenceDiskFilling
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a has less than 1 GB of free disk space.
              runbook_url: docs/operating/runbook.md#ringfencediskfilling

  - name: RingfenceDiskFull fires for a low or a stalled node
    interval: 1m
    input_series:
      - series: ringfence_storage_low{job="ringfence",instance="a"}
        values: 0 1
      - series: ringfence_storage_stalled{job="ringfence",instance="b"}
        values: 0 1
    alert_rule_test:
      - {alertname: RingfenceDiskFull, eval_time: 0m, exp_alerts: []}
      - alertname: RingfenceDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: a}
            exp_annotations:
              summary: The disk of node a is full.
              runbook_url: docs/operating/runbook.md#ringfencediskfull
          - exp_labels: {severity: critical, job: ringfence, instance: b}
            exp_annotations:
              summary: The disk of node b is full.
              runbook_url: docs/operating/runbook.md#ringfencediskfull

  - name: RingfenceDiskSlow fires for high latency or the flag
    interval: 1m
    input_series:
      - series: ringfence_log_fsync_seconds_bucket{job="ringfence",instance="a",le="0.01"}
        values: 0+90x20
      - series: ringfence_log_fsync_seconds_bucket{job="ringfence",instance="a",le="1"}
        values: 0+100x20
      - series: ringfence_log_fsync_seconds_bucket{job="ringfence",instance="a",le="+Inf"}
        values: 0+100x20
      - series: ringfence_storage_slow{job="ringfence",instance="b"}
        values: 1x20
      - series: ringfence_log_fsync_seconds_bucket{job="ringfence",instance="c",le="0.01"}
        values: 0+100x20
      - series: ringfence_log_fsync_seconds_bucket{job="ringfence",instance="c",le="+Inf"}
        values: 0+100x20
    alert_rule_test:
      - {alertname: RingfenceDiskSlow, eval_time: 9m, exp_alerts: []}
      - alertname: RingfenceDiskSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: The disk of node a is slow.
              runbook_url: docs/operating/runbook.md#ringfencediskslow
          - exp_labels: {severity: warning, job: ringfence, instance: b}
            exp_annotations:
              summary: The disk of node b is slow.
              runbook_url: docs/operating/runbook.md#ringfencediskslow

  - name: RingfenceTableFilling fires once per table
    interval: 1m
    input_series:
      - series: ringfence_table_usage_ratio{job="ringfence",instance="a",table="leases"}
        values: 0.5x1 0.6x9
      - series: ringfence_table_usage_ratio{job="ringfence",instance="b",table="leases"}
        values: 0.5x1 0.6x9
    alert_rule_test:
      - {alertname: RingfenceTableFilling, eval_time: 6m, exp_alerts: []}
      - alertname: RingfenceTableFilling
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, table: leases}
            exp_annotations:
              summary: The state table leases is more than half full.
              runbook_url: docs/operating/runbook.md#ringfencetablefilling

  - name: RingfenceNodeRolledBack fires on the member and on the leader
    interval: 1m
    input_series:
      - series: ringfence_raft_rolled_back{job="ringfence",instance="a"}
        values: 0 1
      - series: ringfence_raft_rolled_back_peers{job="ringfence",instance="b"}
        values: 0 1
    alert_rule_test:
      - {alertname: RingfenceNodeRolledBack, eval_time: 0m, exp_alerts: []}
      - alertname: RingfenceNodeRolledBack
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a reports a member that runs on an older copy of its data.
              runbook_url: docs/operating/runbook.md#ringfencenoderolledback
          - exp_labels: {severity: critical, job: ringfence, instance: b}
            exp_annotations:
              summary: Node b reports a member that runs on an older copy of its data.
              runbook_url: docs/operating/runbook.md#ringfencenoderolledback

  - name: RingfenceJournalDiffers fires at once
    interval: 1m
    input_series:
      - series: ringfence_audit_differs{job="ringfence",instance="a"}
        values: 0 1
    alert_rule_test:
      - {alertname: RingfenceJournalDiffers, eval_time: 0m, exp_alerts: []}
      - alertname: RingfenceJournalDiffers
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: a}
            exp_annotations:
              summary: The audit journal of node a differs from the leader's.
              runbook_url: docs/operating/runbook.md#ringfencejournaldiffers

  - name: RingfenceJournalIncomplete fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: ringfence_audit_complete{job="ringfence",instance="a"}
        values: 1x1 0x40
      - series: ringfence_audit_complete{job="ringfence",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceJournalIncomplete, eval_time: 31m, exp_alerts: []}
      - alertname: RingfenceJournalIncomplete
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a is missing audit records.
              runbook_url: docs/operating/runbook.md#ringfencejournalincomplete

  - name: RingfenceSigningKeyMismatch fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: ringfence_signing_key_common{job="ringfence",instance="a"}
        values: 1x1 0x40
      - series: ringfence_signing_key_common{job="ringfence",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceSigningKeyMismatch, eval_time: 6m, exp_alerts: []}
      - alertname: RingfenceSigningKeyMismatch
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a has no signing key in common with all voters.
              runbook_url: docs/operating/runbook.md#ringfencesigningkeymismatch

  - name: RingfenceCertificateExpiring fires 14 days ahead and clears on renewal
    interval: 1m
    input_series:
      - series: ringfence_tls_certificate_expiry_seconds{job="ringfence",instance="a",listener="api"}
        values: 1209690x2 31536000
    alert_rule_test:
      - {alertname: RingfenceCertificateExpiring, eval_time: 1m, exp_alerts: []}
      - alertname: RingfenceCertificateExpiring
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a, listener: api}
            exp_annotations:
              summary: The api certificate of a has less than 14 days left.
              runbook_url: docs/operating/runbook.md#ringfencecertificateexpiring
      - {alertname: RingfenceCertificateExpiring, eval_time: 3m, exp_alerts: []}

  - name: RingfenceCertificateReloadFailed fires for as long as the files are unusable
    interval: 1m
    input_series:
      - series: ringfence_tls_files_valid{job="ringfence",instance="a",listener="api"}
        values: 1 1 0x8 1x8 0x5
    alert_rule_test:
      - {alertname: RingfenceCertificateReloadFailed, eval_time: 1m, exp_alerts: []}
      - alertname: RingfenceCertificateReloadFailed
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a, listener: api}
            exp_annotations:
              summary: Node a failed to load a new api certificate.
              runbook_url: docs/operating/runbook.md#ringfencecertificatereloadfailed
      - {alertname: RingfenceCertificateReloadFailed, eval_time: 15m, exp_alerts: []}
      - alertname: RingfenceCertificateReloadFailed
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a, listener: api}
            exp_annotations:
              summary: Node a failed to load a new api certificate.
              runbook_url: docs/operating/runbook.md#ringfencecertificatereloadfailed

  - name: RingfenceLeasesExpiring adds reasons but not nodes
    interval: 1m
    input_series:
      - series: ringfence_leases_ended_total{job="ringfence",instance="a",reason="expired"}
        values: 0+40x30
      - series: ringfence_leases_ended_total{job="ringfence",instance="b",reason="expired"}
        values: 0+40x30
      - series: ringfence_leases_ended_total{job="ringfence",instance="a",reason="stalled"}
        values: 0x14 40+40x15
      - series: ringfence_leases_ended_total{job="ringfence",instance="b",reason="stalled"}
        values: 0x14 40+40x15
      - series: ringfence_leases_ended_total{job="ringfence",instance="a",reason="released"}
        values: 0+900x30
    alert_rule_test:
      - {alertname: RingfenceLeasesExpiring, eval_time: 14m, exp_alerts: []}
      - alertname: RingfenceLeasesExpiring
        eval_time: 28m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: More than one lease per second expires or stalls.
              runbook_url: docs/operating/runbook.md#ringfenceleasesexpiring

  - name: RingfenceSettingsDiffer ignores a rolling restart, a stopped node and other clusters
    interval: 1m
    input_series:
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="prod",instance="a",section="webhooks"}
        values: 7x30
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="prod",instance="b",section="webhooks"}
        values: 0x19 7x10
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="prod",instance="a",section="oidc"}
        values: 3x1 4x28
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="prod",instance="b",section="oidc"}
        values: 3x9 4x20
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="prod",instance="c",section="oidc"}
        values: 3x1 stale
      - series: ringfence_shared_settings_hash{job="ringfence",cluster="test",instance="d",section="oidc"}
        values: 9x30
    alert_rule_test:
      - {alertname: RingfenceSettingsDiffer, eval_time: 14m, exp_alerts: []}
      - alertname: RingfenceSettingsDiffer
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, section: webhooks}
            exp_annotations:
              summary: The nodes have had different webhooks settings for 15 minutes.
              runbook_url: docs/operating/runbook.md#ringfencesettingsdiffer
      - {alertname: RingfenceSettingsDiffer, eval_time: 21m, exp_alerts: []}

  - name: RingfenceWebhookFailing names each failing webhook and no other
    interval: 1m
    input_series:
      - series: ringfence_webhook_pending{job="ringfence",instance="a",webhook="chat"}
        values: 1x12
      - series: ringfence_webhook_pending{job="ringfence",instance="a",webhook="pager"}
        values: 3x12
      - series: ringfence_webhook_pending{job="ringfence",instance="a",webhook="working"}
        values: 0 1 0x10
    alert_rule_test:
      - alertname: RingfenceWebhookFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, webhook: chat}
            exp_annotations:
              summary: Webhook chat has had undelivered messages for 10 minutes.
              runbook_url: docs/operating/runbook.md#ringfencewebhookfailing
          - exp_labels: {severity: warning, webhook: pager}
            exp_annotations:
              summary: Webhook pager has had undelivered messages for 10 minutes.
              runbook_url: docs/operating/runbook.md#ringfencewebhookfailing

  - name: RingfenceWebhookFailing continues across a leader change
    interval: 1m
    input_series:
      - series: ringfence_webhook_pending{job="ringfence",instance="a",webhook="pager"}
        values: 2x4 0x9
      - series: ringfence_webhook_pending{job="ringfence",instance="b",webhook="pager"}
        values: 0x4 2x9
    alert_rule_test:
      - {alertname: RingfenceWebhookFailing, eval_time: 9m, exp_alerts: []}
      - alertname: RingfenceWebhookFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, webhook: pager}
            exp_annotations:
              summary: Webhook pager has had undelivered messages for 10 minutes.
              runbook_url: docs/operating/runbook.md#ringfencewebhookfailing

  - name: RingfenceGatewayDown fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: up{job="ringfence-gateway",instance="a"}
        values: 1x1 0x40
      - series: up{job="ringfence-gateway",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceGatewayDown, eval_time: 2m, exp_alerts: []}
      - alertname: RingfenceGatewayDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence-gateway, instance: a}
            exp_annotations:
              summary: Gateway a is down or unreachable.
              runbook_url: docs/operating/runbook.md#ringfencegatewaydown

  - name: RingfenceGatewayConfigInvalid fires after its delay and only for the affected instance
    interval: 1m
    input_series:
      - series: ringfence_gateway_config_valid{job="ringfence-gateway",instance="a"}
        values: 1x1 0x40
      - series: ringfence_gateway_config_valid{job="ringfence-gateway",instance="b"}
        values: 1x42
    alert_rule_test:
      - {alertname: RingfenceGatewayConfigInvalid, eval_time: 2m, exp_alerts: []}
      - alertname: RingfenceGatewayConfigInvalid
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence-gateway, instance: a}
            exp_annotations:
              summary: Gateway a cannot load its changed configuration.
              runbook_url: docs/operating/runbook.md#ringfencegatewayconfiginvalid

  - name: RingfenceGatewayWriteUnknown sees the first and later unknown writes
    interval: 1m
    input_series:
      - series: ringfence_gateway_attempts_total{job="ringfence-gateway",instance="a",upstream="billing",outcome="unknown"}
        values: 0 0 1x17 2x5
      - series: ringfence_gateway_attempts_total{job="ringfence-gateway",instance="a",upstream="billing",outcome="failed"}
        values: 0+5x25
    alert_rule_test:
      - {alertname: RingfenceGatewayWriteUnknown, eval_time: 1m, exp_alerts: []}
      - alertname: RingfenceGatewayWriteUnknown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence-gateway, instance: a, upstream: billing, outcome: unknown}
            exp_annotations:
              summary: A write through gateway a to billing had an unknown outcome.
              runbook_url: docs/operating/runbook.md#ringfencegatewaywriteunknown
      - {alertname: RingfenceGatewayWriteUnknown, eval_time: 15m, exp_alerts: []}
      - alertname: RingfenceGatewayWriteUnknown
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence-gateway, instance: a, upstream: billing, outcome: unknown}
            exp_annotations:
              summary: A write through gateway a to billing had an unknown outcome.
              runbook_url: docs/operating/runbook.md#ringfencegatewaywriteunknown

  - name: RingfenceGatewayWritesRejected ignores a single rejection
    interval: 1m
    input_series:
      - series: ringfence_gateway_attempts_total{job="ringfence-gateway",instance="a",upstream="billing",outcome="no_effect"}
        values: 0+1x20
      - series: ringfence_gateway_attempts_total{job="ringfence-gateway",instance="b",upstream="billing",outcome="no_effect"}
        values: 0x9 1x10
    alert_rule_test:
      - {alertname: RingfenceGatewayWritesRejected, eval_time: 9m, exp_alerts: []}
      - alertname: RingfenceGatewayWritesRejected
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence-gateway, instance: a, upstream: billing, outcome: no_effect}
            exp_annotations:
              summary: Writes through gateway a to billing keep having no effect.
              runbook_url: docs/operating/runbook.md#ringfencegatewaywritesrejected

  - name: RingfenceNodeDown links to the configured documentation
    interval: 1m
    external_labels: {ringfence_docs: "https://wiki.example/ringfence"}
    input_series:
      - series: up{job="ringfence",instance="a"}
        values: 0x2
    alert_rule_test:
      - alertname: RingfenceNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: a}
            exp_annotations:
              summary: Node a is down or unreachable.
              runbook_url: https://wiki.example/ringfence/operating/runbook.md#ringfencenodedown

  - name: A target that is not a voter gets 30 minutes
    interval: 1m
    input_series:
      - series: up{job="ringfence",instance="a"}
        values: 1x35
      - series: ringfence_raft_voter{job="ringfence",instance="a"}
        values: 1x35
      - series: ringfence_raft_voters{job="ringfence",instance="a"}
        values: 1x35
      - series: ringfence_raft_leader_known{job="ringfence",instance="a"}
        values: 1x35
      - series: up{job="ringfence",instance="b"}
        values: 0x35
      - series: up{job="ringfence",instance="c"}
        values: 1x35
      - series: ringfence_raft_voter{job="ringfence",instance="c"}
        values: 0x35
      - series: ringfence_raft_leader_known{job="ringfence",instance="c"}
        values: 0x35
    alert_rule_test:
      - {alertname: RingfenceNodeDown, eval_time: 29m, exp_alerts: []}
      - {alertname: RingfenceNoLeader, eval_time: 29m, exp_alerts: []}
      - alertname: RingfenceNodeDown
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringfence, instance: b}
            exp_annotations:
              summary: Node b is down or unreachable.
              runbook_url: docs/operating/runbook.md#ringfencenodedown
      - alertname: RingfenceNoLeader
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence, instance: c}
            exp_annotations:
              summary: Node c has no leader and cannot serve requests.
              runbook_url: docs/operating/runbook.md#ringfencenoleader

  - name: RingfenceQuorumLost does not count a learner
    interval: 1m
    input_series:
      - series: up{job="ringfence",instance="a"}
        values: 1x9
      - series: ringfence_raft_voter{job="ringfence",instance="a"}
        values: 1x9
      - series: ringfence_raft_voters{job="ringfence",instance="a"}
        values: 3x9
      - series: up{job="ringfence",instance="b"}
        values: 1x4 0x4
      - series: ringfence_raft_voter{job="ringfence",instance="b"}
        values: 1x4 stale
      - series: up{job="ringfence",instance="learner"}
        values: 1x9
      - series: ringfence_raft_voter{job="ringfence",instance="learner"}
        values: 0x9
    alert_rule_test:
      - {alertname: RingfenceQuorumLost, eval_time: 4m, exp_alerts: []}
      - alertname: RingfenceQuorumLost
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Half or more of the voters are down or unreachable.
              runbook_url: docs/operating/runbook.md#ringfencequorumlost

  - name: RingfenceBackupMissing counts a replaced node's backup, and ignores a future date
    interval: 1m
    input_series:
      - series: ringfence_last_backup_timestamp_seconds{job="ringfence",instance="b",cluster="replaced"}
        values: -90000 stale
      - series: ringfence_last_backup_timestamp_seconds{job="ringfence",instance="a",cluster="replaced"}
        values: -100000x9
      - series: ringfence_raft_voters{job="ringfence",instance="a",cluster="replaced"}
        values: 3x9
      - series: ringfence_raft_leader{job="ringfence",instance="a",cluster="replaced"}
        values: 1x9
      - series: ringfence_last_backup_timestamp_seconds{job="ringfence",instance="a",cluster="future"}
        values: 2592000x9
      - series: ringfence_raft_voters{job="ringfence",instance="a",cluster="future"}
        values: 3x9
      - series: ringfence_raft_leader{job="ringfence",instance="a",cluster="future"}
        values: 1x9
    alert_rule_test:
      - alertname: RingfenceBackupMissing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: future}
            exp_annotations:
              summary: The cluster has had no backup for 26 hours.
              runbook_url: docs/operating/runbook.md#ringfencebackupmissing

  - name: RingfenceGatewayRequestsFailing sees a few failing writes among many reads
    interval: 1m
    input_series:
      - series: ringfence_gateway_requests_total{job="ringfence-gateway",instance="a",upstream="billing",kind="read",outcome="ok"}
        values: 0+900x9
      - series: ringfence_gateway_requests_total{job="ringfence-gateway",instance="a",upstream="billing",kind="read",outcome="failed"}
        values: 0+9x9
      - series: ringfence_gateway_requests_total{job="ringfence-gateway",instance="a",upstream="billing",kind="write",outcome="failed"}
        values: 0+1x9
    alert_rule_test:
      - alertname: RingfenceGatewayRequestsFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringfence-gateway, instance: a, upstream: billing, kind: write}
            exp_annotations:
              summary: Gateway a fails more than 10% of the writes for billing.
              runbook_url: docs/operating/runbook.md#ringfencegatewayrequestsfailing

  - name: RingfenceJobsStuck fires once for a cluster, and not for a job that is soon assigned again
    interval: 1m
    input_series:
      - series: ringfence_jobs_stuck{job="ringfence",instance="a",cluster="stuck"}
        values: 1x9
      - series: ringfence_jobs_stuck{job="ringfence",instance="b",cluster="stuck"}
        values: 1x9
      - series: ringfence_jobs_stuck{job="ringfence",instance="c",cluster="recovering"}
        values: 1x3 0 1x3 0
    alert_rule_test:
      - alertname: RingfenceJobsStuck
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: stuck}
            exp_annotations:
              summary: Jobs have expired half done, or cannot continue without a person.
              runbook_url: docs/operating/runbook.md#ringfencejobsstuck

  - name: RingfenceLongWait fires once for a request that keeps waiting, and not for a queue that moves
    interval: 1m
    input_series:
      - series: ringfence_lease_wait_oldest_seconds{job="ringfence",instance="a",cluster="blocked"}
        values: 30+60x7 0 0
      - series: ringfence_lease_wait_oldest_seconds{job="ringfence",instance="b",cluster="blocked"}
        values: 30+60x7 0 0
      - series: ringfence_lease_wait_oldest_seconds{job="ringfence",instance="c",cluster="busy"}
        values: 15 75 135 195 255 200 180 220 15 15
    alert_rule_test:
      - alertname: RingfenceLongWait
        eval_time: 4m
        exp_alerts: []
      - alertname: RingfenceLongWait
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: blocked}
            exp_annotations:
              summary: A job or a run has waited 5 minutes for a lease.
              runbook_url: docs/operating/runbook.md#ringfencelongwait
      - alertname: RingfenceLongWait
        eval_time: 9m
        exp_alerts: []

  - name: RingfenceJobsReady fires once for a job that stays ready, and not for a stream of jobs that are soon taken
    interval: 1m
    input_series:
      - series: ringfence_job_ready_oldest_seconds{job="ringfence",instance="a",cluster="lost"}
        values: 30+60x7 0 0
      - series: ringfence_job_ready_oldest_seconds{job="ringfence",instance="b",cluster="lost"}
        values: 30+60x7 0 0
      - series: ringfence_job_ready_oldest_seconds{job="ringfence",instance="c",cluster="busy"}
        values: 15 75 135 195 255 15 75 135 15 15
    alert_rule_test:
      - alertname: RingfenceJobsReady
        eval_time: 4m
        exp_alerts: []
      - alertname: RingfenceJobsReady
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: lost}
            exp_annotations:
              summary: A job has been ready to continue for 5 minutes, and no worker has taken it.
              runbook_url: docs/operating/runbook.md#ringfencejobsready
      - alertname: RingfenceJobsReady
        eval_time: 9m
        exp_alerts: []
