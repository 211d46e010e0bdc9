# Prometheus alert rules for nodes (job "ringfence") and gateways (job "ringfence-gateway").
#
# Runbook links are relative to the source tree. To make them absolute, set the external label
# ringfence_docs to the URL of your copy of docs/.
# If one Prometheus scrapes several clusters, give their targets a "cluster" or "namespace" label.
groups:
  - name: ringfence-availability
    rules:
      # The leader's count takes precedence, because a removed node keeps an old membership.
      - record: ringfence:voters
        expr: |
          max by (cluster, namespace) (ringfence_raft_voters{job="ringfence"} and ringfence_raft_leader{job="ringfence"} == 1)
          or
          max by (cluster, namespace) (ringfence_raft_voters{job="ringfence"} > 0)

      # Present while every voter is up and has a leader. Any other target is then a learner, or is being added or
      # removed, and gets 30 minutes before it raises RingfenceNodeDown or RingfenceNoLeader.
      - record: ringfence:all_voters_serve
        expr: |
          sum by (cluster, namespace) (ringfence_raft_voter{job="ringfence"} * ringfence_raft_leader_known{job="ringfence"})
          >= ringfence:voters

      - alert: RingfenceNotScraped
        expr: |
          absent(up{job="ringfence"})
          or
          count by (cluster, namespace) (up{job="ringfence"}) < ringfence:voters
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The job "ringfence" lacks the targets of some or all nodes, so their alerts cannot fire.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenotscraped'

      - alert: RingfenceNodeDown
        expr: |
          (up{job="ringfence"} == 0 unless on (cluster, namespace) ringfence:all_voters_serve)
          or
          (up{job="ringfence"} == 0 and max_over_time(up{job="ringfence"}[30m]) == 0
            and up{job="ringfence"} offset 30m)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} is down or unreachable.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenodedown'

      - alert: RingfenceNodeRestarting
        expr: changes(ringfence_start_timestamp_seconds{job="ringfence"}[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} restarted more than 3 times in 15 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenoderestarting'

      # If all nodes are down, `up` is the only series left to compare.
      - alert: RingfenceQuorumLost
        expr: |
          sum by (cluster, namespace) (ringfence_raft_voter{job="ringfence"} or up{job="ringfence"})
          <= (ringfence:voters or count by (cluster, namespace) (up{job="ringfence"})) / 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Half or more of the voters are down or unreachable.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencequorumlost'

      - alert: RingfenceNoLeader
        expr: |
          (ringfence_raft_leader_known{job="ringfence"} == 0 unless on (cluster, namespace) ringfence:all_voters_serve)
          or
          (ringfence_raft_leader_known{job="ringfence"} == 0 and max_over_time(ringfence_raft_leader_known{job="ringfence"}[30m]) == 0
            and up{job="ringfence"} offset 30m)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has no leader and cannot serve requests.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenoleader'

      - alert: RingfenceMultipleLeaders
        expr: sum by (cluster, namespace) (ringfence_raft_leader{job="ringfence"}) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: More than one node reports that it is the leader.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencemultipleleaders'

      - alert: RingfenceFrequentElections
        expr: increase(ringfence_failovers_total{job="ringfence"}[10m]) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} saw more than 3 unplanned leader changes in 10 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencefrequentelections'

      # A node that knows no voters has not joined yet.
      - alert: RingfenceNodeBehind
        expr: |
          ringfence_raft_applied_index{job="ringfence"}
            < on (cluster, namespace) group_left
            max by (cluster, namespace) (ringfence_raft_applied_index{job="ringfence"} offset 1m)
          unless ringfence_raft_voters{job="ringfence"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} is more than a minute behind the cluster.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenodebehind'

      - alert: RingfenceServerErrors
        expr: |
          sum without (method, route, status) (rate(ringfence_http_requests_total{job="ringfence",route=~"/v1/.*",status=~"5.."}[5m]))
          /
          sum without (method, route, status) (rate(ringfence_http_requests_total{job="ringfence",route=~"/v1/.*"}[5m]))
          > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} fails more than 5% of API requests.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceservererrors'

  - name: ringfence-storage
    rules:
      - alert: RingfenceDiskFilling
        expr: ringfence_storage_free_bytes{job="ringfence"} < 1e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has less than 1 GB of free disk space.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencediskfilling'

      - alert: RingfenceDiskFull
        expr: ringfence_storage_low{job="ringfence"} == 1 or ringfence_storage_stalled{job="ringfence"} == 1
        labels:
          severity: critical
        annotations:
          summary: The disk of node {{ $labels.instance }} is full.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencediskfull'

      - alert: RingfenceDiskSlow
        expr: |
          histogram_quantile(0.99, rate(ringfence_log_fsync_seconds_bucket{job="ringfence"}[5m])) > 0.1
          or
          ringfence_storage_slow{job="ringfence"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of node {{ $labels.instance }} is slow.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencediskslow'

      - alert: RingfenceTableFilling
        expr: max by (cluster, namespace, table) (ringfence_table_usage_ratio{job="ringfence"}) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The state table {{ $labels.table }} is more than half full.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencetablefilling'

      # Only the node that served a backup knows of it, and that node may be gone. A wrong clock can date it in the
      # future.
      - alert: RingfenceBackupMissing
        expr: |
          min by (cluster, namespace) (abs(time() - last_over_time(ringfence_last_backup_timestamp_seconds{job="ringfence"}[26h]))) > 26 * 3600
          and on (cluster, namespace) ringfence_raft_voters{job="ringfence"} > 0
          unless on (cluster, namespace) abs(time() - ringfence_incarnation_timestamp_seconds{job="ringfence"}) < 26 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The cluster has had no backup for 26 hours.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencebackupmissing'

      # increase() does not see the lines that a process drops before its first scrape.
      - alert: RingfenceLogLinesDropped
        expr: |
          increase(ringfence_log_lines_dropped_total{job=~"ringfence|ringfence-gateway"}[10m]) > 0
          or
          (
            ringfence_log_lines_dropped_total{job=~"ringfence|ringfence-gateway"} > 0
            unless ringfence_start_timestamp_seconds{job=~"ringfence|ringfence-gateway"}
              == last_over_time(ringfence_start_timestamp_seconds{job=~"ringfence|ringfence-gateway"}[1h] offset 10m)
          )
        labels:
          severity: warning
        annotations:
          summary: The process at {{ $labels.instance }} cannot write its log.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceloglinesdropped'

  - name: ringfence-integrity
    rules:
      - alert: RingfenceNodeRolledBack
        expr: ringfence_raft_rolled_back{job="ringfence"} == 1 or ringfence_raft_rolled_back_peers{job="ringfence"} > 0
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} reports a member that runs on an older copy of its data.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencenoderolledback'

      - alert: RingfenceClusterReplaced
        expr: max by (cluster, namespace) (ringfence_cluster_replaced{job="ringfence"}) == 1
        labels:
          severity: critical
        annotations:
          summary: The nodes lost their data and formed a new, empty cluster.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceclusterreplaced'

      - alert: RingfenceJournalDiffers
        expr: ringfence_audit_differs{job="ringfence"} == 1
        labels:
          severity: critical
        annotations:
          summary: The audit journal of node {{ $labels.instance }} differs from the leader's.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencejournaldiffers'

      - alert: RingfenceJournalIncomplete
        expr: ringfence_audit_complete{job="ringfence"} == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} is missing audit records.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencejournalincomplete'

      - alert: RingfenceSigningKeyMismatch
        expr: ringfence_signing_key_common{job="ringfence"} == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has no signing key in common with all voters.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencesigningkeymismatch'

      # The delay leaves time to restart the nodes in turn after a change.
      - alert: RingfenceSettingsDiffer
        expr: |
          min by (cluster, namespace, section) (ringfence_shared_settings_hash{job="ringfence"})
          !=
          max by (cluster, namespace, section) (ringfence_shared_settings_hash{job="ringfence"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The nodes have had different {{ $labels.section }} settings for 15 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencesettingsdiffer'

      - alert: RingfenceCertificateExpiring
        expr: ringfence_tls_certificate_expiry_seconds{job=~"ringfence|ringfence-gateway"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.listener }} certificate of {{ $labels.instance }} has less than 14 days left.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencecertificateexpiring'

      # The delay leaves time to copy a certificate and then its key.
      - alert: RingfenceCertificateReloadFailed
        expr: ringfence_tls_files_valid{job="ringfence"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} failed to load a new {{ $labels.listener }} certificate.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencecertificatereloadfailed'

  - name: ringfence-workload
    rules:
      # Uses the lowest count, because a node that catches up counts earlier expirations too.
      - alert: RingfenceLeasesExpiring
        expr: |
          min by (cluster, namespace) (
            sum without (reason) (increase(ringfence_leases_ended_total{job="ringfence",reason=~"expired|stalled"}[5m]))
            unless ringfence_raft_leader_known{job="ringfence"} == 0
          ) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: More than one lease per second expires or stalls.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceleasesexpiring'

      # By default, a job without a worker keeps its write set for ten minutes. This leaves half of that time to react.
      - alert: RingfenceLongWait
        expr: max by (cluster, namespace) (ringfence_lease_wait_oldest_seconds{job="ringfence"}) > 240
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A job or a run has waited 5 minutes for a lease.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencelongwait'

      # The delay leaves time for a retry to decide the outcome.
      - alert: RingfenceOperationsUnknown
        expr: max by (cluster, namespace) (ringfence_operations_unknown{job="ringfence"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Operations with an unknown outcome are waiting for a person to resolve them.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceoperationsunknown'

      # The delay leaves time for an orchestrator to assign an expired job again.
      - alert: RingfenceJobsStuck
        expr: max by (cluster, namespace) (ringfence_jobs_stuck{job="ringfence"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Jobs have expired half done, or cannot continue without a person.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencejobsstuck'

      # By default, an unused approval expires after ten minutes. This leaves half of that time to react.
      - alert: RingfenceJobsReady
        expr: max by (cluster, namespace) (ringfence_job_ready_oldest_seconds{job="ringfence"}) > 240
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A job has been ready to continue for 5 minutes, and no worker has taken it.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencejobsready'

      - alert: RingfenceApprovalExpiring
        expr: |
          min by (cluster, namespace) (
            ringfence_approval_next_expiry_seconds{job="ringfence"} > 0 and ringfence_raft_leader_known{job="ringfence"} == 1
          ) < 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A pending approval expires in less than 5 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfenceapprovalexpiring'

      - alert: RingfenceWebhookFailing
        expr: sum by (cluster, namespace, webhook) (ringfence_webhook_pending{job="ringfence"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Webhook {{ $labels.webhook }} has had undelivered messages for 10 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencewebhookfailing'

  - name: ringfence-gateway
    rules:
      - alert: RingfenceGatewayDown
        expr: up{job="ringfence-gateway"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Gateway {{ $labels.instance }} is down or unreachable.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewaydown'

      - alert: RingfenceGatewayRestarting
        expr: changes(ringfence_start_timestamp_seconds{job="ringfence-gateway"}[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: Gateway {{ $labels.instance }} restarted more than 3 times in 15 minutes.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewayrestarting'

      # Reads and writes count separately, so that many reads cannot hide failing writes.
      - alert: RingfenceGatewayRequestsFailing
        expr: |
          (
            sum without (outcome) (rate(ringfence_gateway_requests_total{job="ringfence-gateway",outcome="failed"}[5m]))
            /
            sum without (outcome) (rate(ringfence_gateway_requests_total{job="ringfence-gateway"}[5m]))
          ) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Gateway {{ $labels.instance }} fails more than 10% of the {{ or $labels.kind "request" }}s for {{ $labels.upstream }}.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewayrequestsfailing'

      - alert: RingfenceGatewayClusterUnreachable
        expr: ringfence_gateway_cluster_reachable{job="ringfence-gateway"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Gateway {{ $labels.instance }} cannot reach the cluster, or its token is rejected.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewayclusterunreachable'

      - alert: RingfenceGatewayConfigInvalid
        expr: ringfence_gateway_config_valid{job="ringfence-gateway"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Gateway {{ $labels.instance }} cannot load its changed configuration.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewayconfiginvalid'

      - alert: RingfenceGatewayMcpServerDown
        expr: ringfence_gateway_mcp_server_up{job="ringfence-gateway"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Gateway {{ $labels.instance }} cannot start the MCP server {{ $labels.upstream }}.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewaymcpserverdown'

      - alert: RingfenceGatewayToolsDisabled
        expr: ringfence_gateway_tools_disabled{job="ringfence-gateway"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Gateway {{ $labels.instance }} has disabled tools of {{ $labels.upstream }} whose definitions changed.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewaytoolsdisabled'

      - alert: RingfenceGatewayWriteUnknown
        expr: increase(ringfence_gateway_attempts_total{job="ringfence-gateway",outcome="unknown"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: A write through gateway {{ $labels.instance }} to {{ $labels.upstream }} had an unknown outcome.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewaywriteunknown'

      - alert: RingfenceGatewayWritesRejected
        expr: |
          rate(ringfence_gateway_attempts_total{job="ringfence-gateway",outcome="no_effect"}[5m])
          / ignoring (outcome) group_left
          sum without (outcome) (rate(ringfence_gateway_attempts_total{job="ringfence-gateway"}[5m]))
          > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Writes through gateway {{ $labels.instance }} to {{ $labels.upstream }} keep having no effect.
          runbook_url: '{{ or $externalLabels.ringfence_docs "docs" }}/operating/runbook.md#ringfencegatewaywritesrejected'
