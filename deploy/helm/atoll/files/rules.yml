# Alerts for one or more Atoll clusters. Only the last group needs other metrics than the nodes'. docs/how-to/monitoring.md has
# instructions for each alert, rules_test.yml has the unit tests, and check.sh checks all of them.
groups:
  - name: atoll-shares
    rules:
      - record: atoll:requests:rate5m
        expr: sum by (cluster, method, code) (rate(atoll_requests_total[5m]))
      - record: atoll:requests_share:rate5m
        expr: atoll:requests:rate5m / ignoring (code) group_left () sum by (cluster, method) (atoll:requests:rate5m)
      - record: atoll:lookup_values_share:rate5m
        expr: >-
          sum by (cluster, status) (rate(atoll_lookup_values_total[5m]))
          / ignoring (status) group_left () sum by (cluster) (rate(atoll_lookup_values_total[5m]))
      - record: atoll:lookup_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, project, service, le) (rate(atoll_lookup_duration_seconds_bucket[5m])))
      - record: atoll:write_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(atoll_write_duration_seconds_bucket[5m])))

  - name: atoll-nodes
    rules:
      - alert: AtollNodeDown
        expr: up{job="atoll"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond to /metrics"
      - alert: AtollNodesDown
        expr: count by (cluster) (up{job="atoll"} == 0) >= 2
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.cluster }} do not respond: shards may have no replica left, and Raft groups no quorum"
      - alert: AtollNoTargets
        expr: absent(up{job="atoll"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus does not scrape any Atoll node"
      - alert: AtollNodeRestarts
        expr: changes(process_start_time_seconds{job="atoll"}[30m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
      - alert: AtollCertificateExpires
        # Nodes renew their certificates 10 days before the end.
        expr: atoll_certificate_expiry_timestamp_seconds - time() < 7 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}, and was not renewed"
      - alert: AtollDescriptorsLow
        expr: process_open_fds{job="atoll"} / process_max_fds{job="atoll"} > 0.8
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
      - alert: AtollVersionsMixed
        expr: count by (cluster) (count by (cluster, version) (atoll_build_info)) > 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} has been running {{ $value }} versions for two hours: an upgrade was not finished"

  # A write whose rows are refused for different reasons succeeds, and atoll_write_rejections_total counts these rows.
  - name: atoll-shards
    rules:
      - alert: AtollNoPrimary
        expr: >-
          (sum by (cluster) (rate(atoll_requests_total{code="NO_PRIMARY"}[2m])) > 0)
          or (sum by (cluster) (rate(atoll_write_rejections_total{reason="NO_PRIMARY"}[2m])) > 0)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} rejects calls because a shard has no reachable primary"
      - alert: AtollUnderReplicated
        expr: max by (cluster) (atoll_shards_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "For ten minutes, {{ $labels.cluster }} has had fewer in-sync replicas than configured for {{ $value }} of its shards"
      - alert: AtollBelowMinInSync
        expr: >-
          (sum by (cluster) (rate(atoll_requests_total{code="UNDER_REPLICATED"}[2m])) > 0)
          or (sum by (cluster) (rate(atoll_write_rejections_total{reason="UNDER_REPLICATED"}[2m])) > 0)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} rejects writes because a shard has fewer in-sync replicas than min_in_sync"
      - alert: AtollNoLeader
        expr: max by (cluster, group) (atoll_raft_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Raft group {{ $labels.group }} of {{ $labels.cluster }} has no leader: definitions, or the placement of shards, cannot change"
      - alert: AtollNoInSyncReplica
        expr: max by (cluster) (atoll_in_sync_replicas) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} has a shard without any reachable in-sync replica"
      - alert: AtollCatchUpSlow
        expr: sum by (cluster) (rate(atoll_catch_up_bytes_total[5m])) > 1024 ^ 2
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} has replicas that are still catching up after an hour, at {{ $value | humanize1024 }}B/s"

  - name: atoll-calls
    rules:
      - alert: AtollErrors
        expr: >-
          sum by (cluster, method) (atoll:requests_share:rate5m{code=~"INTERNAL|DAMAGED|DEADLINE|NOT_READY|NO_PRIMARY|UNDER_REPLICATED|VALUE_UNAVAILABLE"})
          > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.method }} calls of {{ $labels.cluster }} fail"
      - alert: AtollInternalErrors
        expr: sum by (cluster, instance) (increase(atoll_requests_total{code="INTERNAL"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} returned INTERNAL, which is a bug in Atoll"
      - alert: AtollOverloaded
        expr: sum by (cluster, method) (atoll:requests_share:rate5m{code="OVERLOADED"}) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} rejects {{ $value | humanizePercentage }} of the {{ $labels.method }} calls because of overload"
      - alert: AtollQuota
        expr: sum by (cluster, method) (atoll:requests_share:rate5m{code="QUOTA"}) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.method }} calls of {{ $labels.cluster }} exceed a quota"
      - alert: AtollStale
        expr: sum by (cluster, method) (atoll:requests_share:rate5m{code="STALE"}) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the lookups of {{ $labels.cluster }} find no replica that is fresh enough"
      - alert: AtollRefusedAccess
        expr: sum by (cluster, method) (atoll:requests_share:rate5m{code=~"UNAUTHENTICATED|FORBIDDEN"}) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.method }} calls of {{ $labels.cluster }} have no valid token, or lack permission"
      - alert: AtollLookupsSlow
        expr: atoll:lookup_duration_seconds:p99_5m > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The p99 lookup latency of {{ $labels.project }}/{{ $labels.service }} in {{ $labels.cluster }} is {{ $value | humanizeDuration }}"
      - alert: AtollWritesSlow
        expr: atoll:write_duration_seconds:p99_5m > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The p99 write latency in {{ $labels.cluster }} is {{ $value | humanizeDuration }}"
      - alert: AtollResponsesUnread
        expr: atoll_pending_response_bytes > 256 * 1024 ^ 2
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.instance }} have not read {{ $value | humanize1024 }}B of responses; at 512 MiB lookups are rejected"

  - name: atoll-values
    rules:
      - alert: AtollValuesUnavailable
        expr: atoll:lookup_values_share:rate5m{status="UNAVAILABLE"} > 0.001
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the values that {{ $labels.cluster }} serves are UNAVAILABLE"
      - alert: AtollValuesExpired
        expr: atoll:lookup_values_share:rate5m{status="OUTSIDE_MAX_AGE"} > 0.2
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the values requested from {{ $labels.cluster }} are older than their TTL: a stream or job may have stopped"
      - alert: AtollRowsUnknown
        expr: sum by (cluster) (rate(atoll_write_rows_total{result="unknown"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Writes to {{ $labels.cluster }} end with an unknown outcome for some rows; clients must retry them"
      - alert: AtollRowsRejected
        expr: >-
          sum by (cluster) (rate(atoll_write_rows_total{result="rejected"}[5m]))
          / sum by (cluster) (rate(atoll_write_rows_total[5m])) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} rejects {{ $value | humanizePercentage }} of the written rows: the data does not match the definitions"

  - name: atoll-kafka-topics
    rules:
      - alert: AtollIngestLag
        expr: max by (cluster, source) (atoll_ingest_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Source {{ $labels.source }} in {{ $labels.cluster }} has a consumer lag of {{ $value | humanizeDuration }}"
      - alert: AtollIngestRefused
        expr: sum by (cluster, source) (increase(atoll_ingest_records_total{result="refused"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} records of source {{ $labels.source }} cannot be used by {{ $labels.cluster }}; they are in its dead-letter topic, by default atoll.dead.{{ $labels.source }}"

  - name: atoll-store
    rules:
      - alert: AtollNearlyFull
        expr: >-
          (sum by (cluster) (rate(atoll_requests_total{code="NEARLY_FULL"}[2m])) > 0)
          or (sum by (cluster) (rate(atoll_write_rejections_total{reason="NEARLY_FULL"}[2m])) > 0)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} rejects writes: the disk or the index of a node is nearly full"
      - alert: AtollDiskFilling
        expr: atoll_store_free_bytes / ignoring (kind) atoll_store_limit_bytes{kind="disk"} < 0.15
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The store of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk space left; below 5 % writes are rejected"
      - alert: AtollIndexFilling
        expr: atoll_store_index_bytes / ignoring (kind) atoll_store_limit_bytes{kind="index"} > 0.65
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The index of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of store.index_memory; above 75 % new keys are rejected"
      - alert: AtollClockOffset
        # Half of cluster.max_offset. Above max_offset, a node whose clock differs from most others is no primary.
        expr: max by (instance, peer) (abs(atoll_clock_offset_seconds)) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of {{ $labels.peer }} and {{ $labels.instance }} differ by {{ $value | humanizeDuration }}"
      - alert: AtollClockWrong
        # The counter shows a clock that was wrong only between two scrapes.
        expr: atoll_clock_wrong == 1 or increase(atoll_clock_faults_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The clock of {{ $labels.instance }} is or was wrong; the node cannot be a primary while its clock is wrong"
      - alert: AtollStoreCorruption
        expr: increase(atoll_store_corrupt_rows_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} returned corrupt rows"
      - alert: AtollRepairsFail
        expr: increase(atoll_store_repairs_total{result="failed"}[30m]) > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "Corrupt rows of {{ $labels.instance }} cannot be repaired from another replica"

  - name: atoll-regions
    rules:
      - alert: AtollReplicationBlocked
        expr: sum by (cluster, origin, reason) (atoll_replication_blocked_streams) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes of region {{ $labels.origin }} do not reach other regions of {{ $labels.cluster }} ({{ $labels.reason }}); atoll lag says what to do"
      - alert: AtollLinkNotLive
        expr: sum by (cluster, origin, state) (atoll_replication_link_state{state!~"live|disconnected|blocked"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Current data from region {{ $labels.origin }} is not reaching {{ $value }} of the shards in {{ $labels.cluster }}: link state {{ $labels.state }}"
      - alert: AtollStalenessUnknown
        # Unknown staleness is exported as NaN, the only value that is not equal to itself.
        expr: count by (cluster, origin) (atoll_replication_staleness_seconds != atoll_replication_staleness_seconds) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The replication lag from region {{ $labels.origin }} is unknown on {{ $value }} of the nodes in {{ $labels.cluster }}"
      - alert: AtollHistoryBehind
        expr: max by (cluster) (atoll_history_lag_seconds) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The history of {{ $labels.cluster }} is {{ $value | humanizeDuration }} behind"
      - alert: AtollErasureOverdue
        expr: max by (cluster, place) (atoll_erasure_overdue_seconds) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Erased data in {{ $labels.cluster }} ({{ $labels.place }}) is {{ $value | humanizeDuration }} past its deadline for removal (store.erase_within)"
      - alert: AtollHistoryGap
        expr: increase(atoll_history_gaps_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The history of {{ $labels.cluster }} has a gap: some changes were not archived, so it continues from a copy of the current rows"
      - alert: AtollViewNotFresh
        expr: |
          max by (cluster, project, view) (atoll_view_freshness_seconds)
            unless min by (cluster, project, view) (atoll_view_event_age_seconds)
              <= max by (cluster, project, view) (atoll_view_freshness_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The view or stream {{ $labels.project }}/{{ $labels.view }} of {{ $labels.cluster }} is stale: it contains no event from the last {{ $value | humanizeDuration }}"
      - alert: AtollBatchOverdue
        expr: max by (cluster, project, view) (atoll_batch_overdue_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A period of {{ $labels.project }}/{{ $labels.view }} in {{ $labels.cluster }} has been overdue for {{ $value | humanizeDuration }}"
      - alert: AtollStreamBacklog
        # A busy stream always has some events in flight, so this compares them with a minute's work.
        expr: |
          sum by (cluster, project, stream) (atoll_stream_backlog_events)
            > 60 * sum by (cluster, project, stream) (rate(atoll_stream_events_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The views of stream {{ $labels.project }}/{{ $labels.stream }} in {{ $labels.cluster }} are behind: {{ $value | humanize }} stored events do not count yet"
      - alert: AtollModelDrift
        expr: max by (cluster, project, service, model, version) (atoll_model_drifted_columns) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Model {{ $labels.model }} {{ $labels.version }} gets other values than it was trained on, in {{ $value }} of the columns of service {{ $labels.project }}/{{ $labels.service }} in {{ $labels.cluster }}"
      - alert: AtollValuesMissing
        expr: |
          avg by (cluster, project, service, view) (atoll_service_missing_ratio)
            - avg by (cluster, project, service, view) (avg_over_time(atoll_service_missing_ratio[1d])) > 0.2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "In service {{ $labels.project }}/{{ $labels.service }} of {{ $labels.cluster }}, {{ $value | humanizePercentage }} more of the values of {{ $labels.view }} are missing or defaults than usual"
      - alert: AtollCheckViolations
        expr: sum by (cluster, project, view, feature, check) (increase(atoll_check_violations_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Values that are written to {{ $labels.project }}/{{ $labels.view }}:{{ $labels.feature }} of {{ $labels.cluster }} fail the check {{ $labels.check }}"
      - alert: AtollViewFailsChecks
        expr: max by (cluster, project, view) (atoll_check_failing_features) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The stored rows of view {{ $labels.project }}/{{ $labels.view }} in {{ $labels.cluster }} fail the checks of {{ $value }} of its features"
      - alert: AtollFilterMatchesNothing
        expr: max by (cluster, project, view) (atoll_view_unmatched_filters) > 0
        # A view is sampled once an hour, so two samples must agree.
        for: 90m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} of the filters of view {{ $labels.project }}/{{ $labels.view }} in {{ $labels.cluster }} match no event"
      - alert: AtollReplicasDiffered
        expr: increase(atoll_divergent_rows_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Replicas of {{ $labels.cluster }} had permanently different rows; they were merged"

  - name: atoll-workers
    rules:
      - alert: AtollWorkerFailed
        expr: atoll_worker_failed == 1
        labels: { severity: critical }
        annotations:
          summary: "The worker {{ $labels.worker }} of {{ $labels.instance }} has failed; restart the node"
      - alert: AtollWorkerErrors
        # Most workers try again within ten minutes, but the maintenance of the history runs every six hours.
        expr: >-
          increase(atoll_worker_errors_total[11m]) > 0
          or increase(atoll_worker_errors_total{worker="history-maintenance"}[7h]) > 0
          and increase(atoll_worker_errors_total{worker="history-maintenance"}[7h] offset 7h) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The worker {{ $labels.worker }} of {{ $labels.instance }} keeps failing"
      - alert: AtollWindowBuildSlow
        expr: max by (cluster, project, view) (atoll_window_build_age_seconds) > 600
        labels: { severity: warning }
        annotations:
          summary: "The build of view {{ $labels.project }}/{{ $labels.view }} in {{ $labels.cluster }} has been running for {{ $value | humanizeDuration }}"
      - alert: AtollBackupOld
        # This suits daily backups. The age counts from the start of a backup, so it leaves six hours for the next one.
        expr: min by (cluster, state) (atoll_backup_age_seconds) > 30 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The last {{ $labels.state }} backup of {{ $labels.cluster }} began {{ $value | humanizeDuration }} ago"
      - alert: AtollNoBackup
        expr: >-
          time() - min by (cluster) (process_start_time_seconds and on (cluster, instance) atoll_build_info) > 30 * 3600
          unless on (cluster) atoll_backup_age_seconds
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} has never had a backup"

  # These rules need kube-state-metrics. Each name that the Helm chart makes contains "atoll".
  - name: atoll-kubernetes
    rules:
      - alert: AtollPodPending
        # Such a pod is not a target of Prometheus, so AtollNodeDown misses it.
        expr: kube_pod_status_phase{phase="Pending", pod=~".*atoll.*"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Pod {{ $labels.namespace }}/{{ $labels.pod }} has not started"
      - alert: AtollBackupFailed
        expr: >-
          (kube_cronjob_status_last_schedule_time{cronjob=~".*atoll.*-backup"} and kube_cronjob_status_active == 0)
          unless kube_cronjob_status_last_successful_time >= kube_cronjob_status_last_schedule_time
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The last job of {{ $labels.namespace }}/{{ $labels.cronjob }} has ended without a complete and verified backup"
