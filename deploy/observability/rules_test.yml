# Unit tests of the alerts, for `promtool test rules`. Each test lists all alerts that fire, to detect unexpected
# ones. A series `A+BxN` starts at A and increases by B every 15 s; this notation does not work for NaN.
rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: "a healthy cluster, just below each threshold: nothing fires"
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="write"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OVERLOADED",method="lookup"}', values: '0+5x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="QUOTA",method="lookup"}', values: '0+20x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="DEADLINE",method="lookup"}', values: '0+5x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="STALE",method="lookup"}', values: '0+5x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="FORBIDDEN",method="lookup"}', values: '0+20x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="UNKNOWN_VIEW",method="lookup"}', values: '0+500x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="0.0246"}', values: '0+1000x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="0.0642"}', values: '0+1002x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="+Inf"}', values: '0+1002x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="0.2703"}', values: '0+1000x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="0.705"}', values: '0+1002x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="+Inf"}', values: '0+1002x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="PRESENT"}', values: '0+9000x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="OUTSIDE_MAX_AGE"}', values: '0+900x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="UNAVAILABLE"}', values: '0+5x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="accepted"}', values: '0+970x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="rejected"}', values: '0+30x480' }
      - { series: 'atoll_ingest_lag_seconds{cluster="c",instance="a",job="atoll",source="activity"}', values: '0x100 900x20 2x360' }
      - { series: 'atoll_ingest_records_total{cluster="c",instance="a",job="atoll",result="refused",source="activity"}', values: '3x480' }
      - { series: 'atoll_store_free_bytes{cluster="c",instance="a",job="atoll"}', values: '171798691840x480' }
      - { series: 'atoll_store_limit_bytes{cluster="c",instance="a",job="atoll",kind="disk"}', values: '858993459200x480' }
      - { series: 'atoll_store_index_bytes{cluster="c",instance="a",job="atoll"}', values: '10737418240x480' }
      - { series: 'atoll_store_limit_bytes{cluster="c",instance="a",job="atoll",kind="index"}', values: '17179869184x480' }
      - { series: 'atoll_store_corrupt_rows_total{cluster="c",instance="a",job="atoll"}', values: '0x480' }
      - { series: 'atoll_store_repairs_total{cluster="c",instance="a",job="atoll",result="failed"}', values: '0x480' }
      - { series: 'atoll_catch_up_bytes_total{cluster="c",instance="a",job="atoll",way="log"}', values: '0+10485760x480' }
      - { series: 'atoll_pending_response_bytes{cluster="c",instance="a",job="atoll"}', values: '67108864x480' }
      - { series: 'atoll_build_info{cluster="c",instance="a",job="atoll",version="0.1.0"}', values: '1x480' }
      - { series: 'atoll_build_info{cluster="c",instance="b",job="atoll",version="0.1.0"}', values: '1x480' }
      - { series: 'process_start_time_seconds{cluster="c",instance="a",job="atoll"}', values: '1000x40 2000x40 3000x399' }
      - { series: 'process_open_fds{cluster="c",instance="a",job="atoll"}', values: '800x480' }
      - { series: 'process_max_fds{cluster="c",instance="a",job="atoll"}', values: '1024x480' }
      - { series: 'atoll_certificate_expiry_timestamp_seconds{cluster="c",instance="a",job="atoll"}', values: '2592000x480' }
      - { series: 'atoll_shards_under_replicated{cluster="c",instance="a",job="atoll"}', values: '0x100 3x36 0x343' }
      - { series: 'atoll_raft_has_leader{cluster="c",instance="a",job="atoll",group="global"}', values: '1x480' }
      - { series: 'atoll_raft_has_leader{cluster="c",instance="b",job="atoll",group="global"}', values: '1x480' }
      - { series: 'atoll_in_sync_replicas{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'atoll_in_sync_replicas{cluster="c",instance="b",job="atoll"}', values: '0x480' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="a",job="atoll",origin="us",state="live"}', values: '32x480' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="a",job="atoll",origin="us",state="replay"}', values: '0x100 32x7 0x371' }
      - { series: 'atoll_replication_staleness_seconds{cluster="c",instance="a",job="atoll",origin="eu"}', values: '0.1x480' }
      - { series: 'atoll_replication_staleness_seconds{cluster="c",instance="a",job="atoll",origin="us"}', values: '40x100 NaN NaN NaN NaN NaN NaN NaN 0.5x371' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: []
  - name: "a node is down for more than a minute"
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x4 0x20' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x24' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m45s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="AtollNodeDown"}', value: 1 }
  - name: a Raft group has no leader, and a shard has no in-sync replica
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x24' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x24' }
      - { series: 'atoll_raft_has_leader{cluster="c",instance="a",job="atoll",group="region eu"}', values: '1x4 0x20' }
      - { series: 'atoll_raft_has_leader{cluster="c",instance="b",job="atoll",group="region eu"}', values: '1x4 0x20' }
      - { series: 'atoll_raft_has_leader{cluster="c",instance="a",job="atoll",group="global"}', values: '1x24' }
      - { series: 'atoll_in_sync_replicas{cluster="c",instance="a",job="atoll"}', values: '2x4 0x20' }
      - { series: 'atoll_in_sync_replicas{cluster="c",instance="b",job="atoll"}', values: '2x4 0x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m15s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="AtollNoInSyncReplica"}', value: 1 }
          - { labels: '{alertname="AtollNoLeader"}', value: 1 }
  - name: two nodes are down
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x4 0x20' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x4 0x20' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m15s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="AtollNodeDown"}', value: 2 }
          - { labels: '{alertname="AtollNodesDown"}', value: 1 }
  - name: no node is scraped
    interval: 15s
    input_series:
      - { series: 'up{job="other"}', values: '1x40' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="AtollNoTargets"}', value: 1 }
  - name: a node restarts three times in half an hour
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'process_start_time_seconds{cluster="c",instance="a",job="atoll"}', values: '1000x10 1160x10 1320x10 1480x10' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollNodeRestarts"}', value: 1 }
  - name: an unfinished upgrade
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_build_info{cluster="c",instance="a",job="atoll",version="0.1.0"}', values: '1x480' }
      - { series: 'atoll_build_info{cluster="c",instance="b",job="atoll",version="0.3.0"}', values: '1x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h50m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="AtollVersionsMixed"}', value: 1 }
  - name: a shard without a primary
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="write"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="NO_PRIMARY",method="write"}', values: '0+1x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollNoPrimary"}', value: 1 }
  - name: fewer in-sync replicas than min_in_sync
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="write"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="UNDER_REPLICATED",method="write"}', values: '0+1x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollBelowMinInSync"}', value: 1 }
  - name: replicas that nobody creates again
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_shards_under_replicated{cluster="c",instance="a",job="atoll"}', values: '0x4 16x476' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="AtollUnderReplicated"}', value: 1 }
  - name: a certificate that is not renewed
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_certificate_expiry_timestamp_seconds{cluster="c",instance="a",job="atoll"}', values: '605400x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h50m
        exp_samples:
          - { labels: '{alertname="AtollCertificateExpires"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
  - name: a node that runs out of file descriptors
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'process_open_fds{cluster="c",instance="a",job="atoll"}', values: '900x40' }
      - { series: 'process_max_fds{cluster="c",instance="a",job="atoll"}', values: '1024x40' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="AtollDescriptorsLow"}', value: 1 }
  - name: replicas catch up for more than an hour
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_catch_up_bytes_total{cluster="c",instance="a",job="atoll",way="snapshot"}', values: '0+20971520x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h15m
        exp_samples:
          - { labels: '{alertname="AtollCatchUpSlow"}', value: 1 }
  - name: calls fail
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="DEADLINE",method="lookup"}', values: '0+20x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollErrors"}', value: 1 }
  - name: one internal error
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="INTERNAL",method="lookup"}', values: '0x20 1x80' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="AtollInternalErrors"}', value: 1 }
  - name: overload
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OVERLOADED",method="lookup"}', values: '0+20x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollOverloaded"}', value: 1 }
  - name: a project above its quota
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="QUOTA",method="lookup"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollQuota"}', value: 1 }
  - name: no replica is fresh enough
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="STALE",method="lookup"}', values: '0+20x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollStale"}', value: 1 }
  - name: clients without a token
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="lookup"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="UNAUTHENTICATED",method="lookup"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="AtollRefusedAccess"}', value: 1 }
  - name: slow lookups
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="0.0246"}', values: '0+98x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="0.1037"}', values: '0+100x480' }
      - { series: 'atoll_lookup_duration_seconds_bucket{cluster="c",instance="a",job="atoll",project="shop",service="s",le="+Inf"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="AtollLookupsSlow"}', value: 1 }
  - name: slow writes
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="0.2703"}', values: '0+98x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="1.139"}', values: '0+100x480' }
      - { series: 'atoll_write_duration_seconds_bucket{cluster="c",instance="a",job="atoll",le="+Inf"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="AtollWritesSlow"}', value: 1 }
  - name: clients that do not read their responses
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_pending_response_bytes{cluster="c",instance="a",job="atoll"}', values: '314572800x40' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="AtollResponsesUnread"}', value: 1 }
  - name: values that no replica returns
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="PRESENT"}', values: '0+9900x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="UNAVAILABLE"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollValuesUnavailable"}', value: 1 }
  - name: values that are no longer updated
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="PRESENT"}', values: '0+5000x480' }
      - { series: 'atoll_lookup_values_total{cluster="c",instance="a",job="atoll",status="OUTSIDE_MAX_AGE"}', values: '0+5000x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="AtollValuesExpired"}', value: 1 }
  - name: rows with an unknown outcome
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="accepted"}', values: '0+999x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="unknown"}', values: '0+1x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollRowsUnknown"}', value: 1 }
  - name: rows that do not match their definitions
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="accepted"}', values: '0+900x480' }
      - { series: 'atoll_write_rows_total{cluster="c",instance="a",job="atoll",result="rejected"}', values: '0+100x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollRowsRejected"}', value: 1 }
  - name: writes rejected because a disk is nearly full
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="OK",method="write"}', values: '0+1000x480' }
      - { series: 'atoll_requests_total{cluster="c",instance="a",job="atoll",code="NEARLY_FULL",method="write"}', values: '0+1x480' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="AtollNearlyFull"}', value: 1 }
  - name: a disk that fills
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_store_free_bytes{cluster="c",instance="a",job="atoll"}', values: '107374182400x100' }
      - { series: 'atoll_store_limit_bytes{cluster="c",instance="a",job="atoll",kind="disk"}', values: '858993459200x100' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollDiskFilling"}', value: 1 }
  - name: an index that fills
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_store_index_bytes{cluster="c",instance="a",job="atoll"}', values: '11811160064x100' }
      - { series: 'atoll_store_limit_bytes{cluster="c",instance="a",job="atoll",kind="index"}', values: '17179869184x100' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollIndexFilling"}', value: 1 }
  - name: a corrupt row that is repaired
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_store_corrupt_rows_total{cluster="c",instance="a",job="atoll"}', values: '0x20 1x80' }
      - { series: 'atoll_store_repairs_total{cluster="c",instance="a",job="atoll",result="failed"}', values: '0x100' }
      - { series: 'atoll_store_repairs_total{cluster="c",instance="a",job="atoll",result="repaired"}', values: '0x20 1x80' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollStoreCorruption"}', value: 1 }
  - name: a clock that is behind
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_clock_offset_seconds{cluster="c",instance="a",job="atoll",peer="b"}', values: '0.01x40 -0.4x60' }
      - { series: 'atoll_clock_offset_seconds{cluster="c",instance="b",job="atoll",peer="c"}', values: '0.2x100' }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="AtollClockOffset", instance="a", peer="b"}', value: 1 }
  - name: a clock that jumps for ten seconds, and one that stays wrong
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_clock_wrong{cluster="c",instance="a",job="atoll"}', values: '0x100' }
      - { series: 'atoll_clock_faults_total{cluster="c",instance="a",job="atoll"}', values: '0x40 1x60' }
      - { series: 'atoll_clock_wrong{cluster="c",instance="b",job="atoll"}', values: '0x80 1x20' }
      - { series: 'atoll_clock_faults_total{cluster="c",instance="b",job="atoll"}', values: '0x100' }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m30s
        exp_samples:
          - { labels: '{alertname="AtollClockWrong", instance="a"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m30s
        exp_samples:
          - { labels: '{alertname="AtollClockWrong", instance="b"}', value: 1 }
  - name: a corrupt row that cannot be repaired
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_store_repairs_total{cluster="c",instance="a",job="atoll",result="failed"}', values: '0x20 1+1x80' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - { labels: '{alertname="AtollRepairsFail"}', value: 1 }
  - name: a region cannot write to its Kafka, and another one receives nothing
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_replication_blocked_streams{cluster="c",instance="a",job="atoll",origin="eu",reason="log_unavailable"}', values: '_x20 32x80' }
      - { series: 'atoll_replication_blocked_streams{cluster="c",instance="b",job="atoll",origin="eu",reason="disconnected"}', values: '_x20 32x2 stale _x76' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="b",job="atoll",origin="eu",state="disconnected"}', values: '0x20 32x80' }
    promql_expr_test:
      - expr: count by (alertname, origin, reason) (ALERTS{alertstate="firing"})
        eval_time: 5m45s
        exp_samples: []
      - expr: count by (alertname, origin, reason) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="AtollReplicationBlocked", origin="eu", reason="log_unavailable"}', value: 1 }
  - name: an isolated region
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="a",job="atoll",origin="us",state="live"}', values: '32x20 0x80' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="a",job="atoll",origin="us",state="replay"}', values: '0x20 32x80' }
      - { series: 'atoll_replication_link_state{cluster="c",instance="b",job="atoll",origin="us",state="replay"}', values: '0x100' }
      - { series: 'atoll_replication_staleness_seconds{cluster="c",instance="a",job="atoll",origin="us"}', values: '0.4x20 NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN' }
      - { series: 'atoll_replication_staleness_seconds{cluster="c",instance="b",job="atoll",origin="us"}', values: '0.4x100' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="AtollLinkNotLive"}', value: 1 }
          - { labels: '{alertname="AtollStalenessUnknown"}', value: 1 }
  - name: a consistency check merged rows that a replica had lost
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_divergent_rows_total{cluster="c",instance="a",job="atoll"}', values: '0x20 3x80' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="AtollReplicasDiffered"}', value: 1 }
  - name: the object store is away until the log is deleted
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_history_lag_seconds{cluster="c",instance="a",job="atoll"}', values: '0+15x80 0x40' }
      - { series: 'atoll_history_gaps_total{cluster="c",instance="a",job="atoll"}', values: '0x80 4x40' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="AtollHistoryBehind"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="AtollHistoryGap"}', value: 1 }
  - name: erased data outlives its promised date
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_erasure_overdue_seconds{cluster="c",instance="a",job="atoll",place="history"}', values: '0x40 15+15x400' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="AtollErasureOverdue"}', value: 1 }
  - name: one view gets no more events, one has none, and one gets them on only one node
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_view_freshness_seconds{cluster="c",instance="a",job="atoll",project="shop",view="late@1"}', values: '300x60' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="a",job="atoll",project="shop",view="late@1"}', values: '0+15x60' }
      - { series: 'atoll_view_freshness_seconds{cluster="c",instance="a",job="atoll",project="shop",view="empty@1"}', values: '300x60' }
      - { series: 'atoll_view_freshness_seconds{cluster="c",instance="a",job="atoll",project="shop",view="fresh@1"}', values: '300x60' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="a",job="atoll",project="shop",view="fresh@1"}', values: '0+15x60' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="b",job="atoll",project="shop",view="fresh@1"}', values: '1x60' }
    promql_expr_test:
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="AtollViewNotFresh", view="empty@1"}', value: 1 }
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="AtollViewNotFresh", view="empty@1"}', value: 1 }
          - { labels: '{alertname="AtollViewNotFresh", view="late@1"}', value: 1 }
  - name: the nightly sync of one view has stopped
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'atoll_batch_overdue_seconds{cluster="c",instance="a",job="atoll",project="shop",view="late@1"}', values: '0+15x60' }
      - { series: 'atoll_batch_overdue_seconds{cluster="c",instance="a",job="atoll",project="shop",view="synced@1"}', values: '0x60' }
    promql_expr_test:
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="AtollBatchOverdue", view="late@1"}', value: 1 }
  - name: a new stream never gets an event, and another one gets them on only one node
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'atoll_view_freshness_seconds{cluster="c",instance="a",job="atoll",project="shop",view="silent"}', values: '600x80' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="a",job="atoll",project="shop",view="silent"}', values: '0+15x80' }
      - { series: 'atoll_view_freshness_seconds{cluster="c",instance="a",job="atoll",project="shop",view="rare"}', values: '600x80' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="a",job="atoll",project="shop",view="rare"}', values: '9000+15x80' }
      - { series: 'atoll_view_event_age_seconds{cluster="c",instance="b",job="atoll",project="shop",view="rare"}', values: '30x80' }
    promql_expr_test:
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="AtollViewNotFresh", view="silent"}', value: 1 }
  - name: the views of one stream are stuck and those of another fall behind, but a busy and an idle one keep up
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'atoll_stream_events_total{cluster="c",instance="a",job="atoll",project="shop",stream="stuck"}', values: '7x80' }
      - { series: 'atoll_stream_backlog_events{cluster="c",instance="a",job="atoll",project="shop",stream="stuck"}', values: '3x80' }
      - { series: 'atoll_stream_events_total{cluster="c",instance="a",job="atoll",project="shop",stream="slow"}', values: '0+1500x80' }
      - { series: 'atoll_stream_backlog_events{cluster="c",instance="a",job="atoll",project="shop",stream="slow"}', values: '0+1500x80' }
      - { series: 'atoll_stream_events_total{cluster="c",instance="a",job="atoll",project="shop",stream="busy"}', values: '0+150000x80' }
      - { series: 'atoll_stream_backlog_events{cluster="c",instance="a",job="atoll",project="shop",stream="busy"}', values: '20000x80' }
      - { series: 'atoll_stream_events_total{cluster="c",instance="a",job="atoll",project="shop",stream="idle"}', values: '0x80' }
      - { series: 'atoll_stream_backlog_events{cluster="c",instance="a",job="atoll",project="shop",stream="idle"}', values: '0x80' }
    promql_expr_test:
      - expr: count by (alertname, stream) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, stream) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="AtollStreamBacklog", stream="slow"}', value: 1 }
          - { labels: '{alertname="AtollStreamBacklog", stream="stuck"}', value: 1 }
  - name: a model drifts, values go missing in one of two views, and data fails its checks
    interval: 1m
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x240' }
      - { series: 'atoll_model_drifted_columns{cluster="c",instance="a",project="shop",service="feed",model="ranker",version="1"}', values: '0x119 2x120' }
      - { series: 'atoll_service_missing_ratio{cluster="c",instance="a",project="shop",service="feed",view="users@1"}', values: '0.01x119 0.6x120' }
      - { series: 'atoll_service_missing_ratio{cluster="c",instance="a",project="shop",service="feed",view="sparse@1"}', values: '0.9x240' }
      - { series: 'atoll_check_violations_total{cluster="c",instance="a",project="shop",view="users@1",feature="age",check="max"}', values: '3x119 3+1x120' }
      - { series: 'atoll_check_failing_features{cluster="c",instance="a",project="shop",view="users@1"}', values: '0x119 1x120' }
    promql_expr_test:
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 119m
        exp_samples: []
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 140m
        exp_samples:
          - { labels: '{alertname="AtollModelDrift"}', value: 1 }
          - { labels: '{alertname="AtollValuesMissing", view="users@1"}', value: 1 }
          - { labels: '{alertname="AtollCheckViolations", view="users@1"}', value: 1 }
          - { labels: '{alertname="AtollViewFailsChecks", view="users@1"}', value: 1 }
  - name: one filter keeps matching no event, and another one is empty in a single sample
    interval: 1m
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x120' }
      - { series: 'atoll_view_unmatched_filters{cluster="c",instance="a",project="shop",view="buying@1"}', values: '1x120' }
      - { series: 'atoll_view_unmatched_filters{cluster="c",instance="a",project="shop",view="rare@1"}', values: '0x59 1x60' }
    promql_expr_test:
      - expr: count by (alertname, view) (ALERTS{alertstate="firing"})
        eval_time: 119m
        exp_samples:
          - { labels: '{alertname="AtollFilterMatchesNothing", view="buying@1"}', value: 1 }
  - name: a source lags, and some of its records cannot be used
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'up{cluster="c",instance="b",job="atoll"}', values: '1x480' }
      - { series: 'atoll_ingest_lag_seconds{cluster="c",instance="a",job="atoll",source="activity"}', values: '0+15x80' }
      - { series: 'atoll_ingest_lag_seconds{cluster="c",instance="b",job="atoll",source="activity"}', values: '0x80' }
      - { series: 'atoll_ingest_records_total{cluster="c",instance="a",job="atoll",result="refused",source="activity"}', values: '0x40 2x40' }
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="AtollIngestLag", source="activity"}', value: 1 }
          - { labels: '{alertname="AtollIngestRefused", source="activity"}', value: 1 }
  - name: one worker keeps failing, one fails once, one ends, and a window build does not finish
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'atoll_worker_errors_total{cluster="c",instance="a",worker="stream-build"}', values: '0+1x120' }
      - { series: 'atoll_worker_errors_total{cluster="c",instance="a",worker="registration"}', values: '0 3x120' }
      - { series: 'atoll_worker_failed{cluster="c",instance="a",worker="gossip"}', values: '0x60 1x60' }
      - { series: 'atoll_window_build_age_seconds{cluster="c",instance="a",project="shop",view="clicks@1"}', values: '0+15x120' }
    promql_expr_test:
      - expr: count by (alertname, worker) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, worker) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="AtollWorkerErrors", worker="stream-build"}', value: 1 }
          - { labels: '{alertname="AtollWorkerFailed", worker="gossip"}', value: 1 }
          - { labels: '{alertname="AtollWindowBuildSlow"}', value: 1 }
  - name: a pod never starts, and of four backups one has failed and one has never succeeded
    interval: 15s
    input_series:
      - { series: 'up{cluster="c",instance="a",job="atoll"}', values: '1x480' }
      - { series: 'kube_pod_status_phase{namespace="eu",pod="atoll-2",phase="Pending"}', values: '1x40' }
      - { series: 'kube_pod_status_phase{namespace="us",pod="atoll-2",phase="Pending"}', values: '1x8 0x32' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="good",cronjob="atoll-backup"}', values: '200x40' }
      - { series: 'kube_cronjob_status_active{namespace="good",cronjob="atoll-backup"}', values: '0x40' }
      - { series: 'kube_cronjob_status_last_successful_time{namespace="good",cronjob="atoll-backup"}', values: '250x40' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="running",cronjob="atoll-backup"}', values: '200x40' }
      - { series: 'kube_cronjob_status_active{namespace="running",cronjob="atoll-backup"}', values: '1x40' }
      - { series: 'kube_cronjob_status_last_successful_time{namespace="running",cronjob="atoll-backup"}', values: '150x40' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="failed",cronjob="atoll-backup"}', values: '200x40' }
      - { series: 'kube_cronjob_status_active{namespace="failed",cronjob="atoll-backup"}', values: '0x40' }
      - { series: 'kube_cronjob_status_last_successful_time{namespace="failed",cronjob="atoll-backup"}', values: '150x40' }
      - { series: 'kube_cronjob_status_last_schedule_time{namespace="never",cronjob="atoll-backup"}', values: '200x40' }
      - { series: 'kube_cronjob_status_active{namespace="never",cronjob="atoll-backup"}', values: '0x40' }
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="AtollPodPending", namespace="eu"}', value: 1 }
          - { labels: '{alertname="AtollBackupFailed", namespace="failed"}', value: 1 }
          - { labels: '{alertname="AtollBackupFailed", namespace="never"}', value: 1 }
  - name: of four clusters, one has an old backup, and one has run for two days without any
    interval: 15s
    input_series:
      - { series: 'up{cluster="good",instance="a",job="atoll"}', values: '1x8' }
      - { series: 'atoll_build_info{cluster="good",instance="a"}', values: '1x8' }
      - { series: 'process_start_time_seconds{cluster="good",instance="a"}', values: '-172800x8' }
      - { series: 'atoll_backup_age_seconds{cluster="good",instance="a",state="verified"}', values: '90000x8' }
      - { series: 'atoll_backup_age_seconds{cluster="old",instance="a",state="verified"}', values: '172800x8' }
      - { series: 'atoll_build_info{cluster="new",instance="a"}', values: '1x8' }
      - { series: 'process_start_time_seconds{cluster="new",instance="a"}', values: '0x8' }
      - { series: 'atoll_build_info{cluster="never",instance="a"}', values: '1x8' }
      - { series: 'process_start_time_seconds{cluster="never",instance="a"}', values: '-172800x8' }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="AtollBackupOld", cluster="old"}', value: 1 }
          - { labels: '{alertname="AtollNoBackup", cluster="never"}', value: 1 }
